"""Validation of untrusted plans. A malformed plan in the log would crash each leader in turn."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

import attrs

from graft.api.validation import read_json
from graft.errors import ExpressionError, InvalidParams, PlanError
from graft.expressions import free_vars
from graft.plan import Node, Param, Plan
from graft.plan.records import Cache
from graft.plan.references import decode_and_validate
from graft.plan.state import StateField
from graft.plan.types import parse_type, render_type

MAX_NUMBER: Final = 2**62  # leaves room to add timestamps within 64 bits
POSITIVE: Final = frozenset(
    {"timeout_ms", "total_timeout_ms", "queue_timeout_ms", "heartbeat_ms", "ttl_ms", "max_parallel", "max"}
)
"""Fields with a minimum of 1. All other integers except priorities have a minimum of 0."""


def decode_untrusted_plan(data: bytes) -> Plan:
    """Decode a plan, and validate its expressions, types, numbers and defaults. Raises PlanError."""
    plan = decode_and_validate(data)
    try:
        for record in _records(plan):
            _check(record)
    except (ExpressionError, InvalidParams) as error:
        raise PlanError(f"invalid plan: {error.message}") from None
    return plan


def _records(value: Any) -> Iterator[Any]:
    """Yield every attrs record in `value`, at any depth."""
    stack = [value]
    while stack:
        item = stack.pop()
        if isinstance(item, tuple):
            stack += item
        elif attrs.has(type(item)):
            yield item
            stack += attrs.astuple(item, recurse=False)


def _check(record: Any) -> None:
    """Validate the fields of one record, but not its nested records. Raises PlanError, or an error of a parser.

    The text of a field's annotation selects its check, so a new number, type or expression is checked without an entry
    here. Only the fields that hold several expressions need to be named.
    """
    if isinstance(record, (Param, StateField)) and record.default is not None:
        read_json(record.default.encode(), f"the default of {record.name[:80]}")
    if isinstance(record, Node) and record.priority is not None and record.priority[:1] == ("const",):
        _check_number("priority", record.priority[-1], -MAX_NUMBER)  # the engine does not check constants
    for field in attrs.fields(type(record)):
        value, hint = getattr(record, field.name), str(field.type)
        if value is None and "None" in hint:
            continue
        if hint.startswith("int"):
            _check_number(field.name, value, 1 if field.name in POSITIVE else 0)
        elif hint.startswith("Type"):
            try:
                is_type = parse_type(render_type(value)) == value
            except ValueError, TypeError, LookupError, AttributeError, RecursionError:
                is_type = False
            if not is_type:
                raise PlanError(f"invalid plan: {repr(value)[:80]} is not a type")
        elif field.name == "computed_limits":
            for _, tree in value:
                free_vars(tree)
        elif "Tree" in hint:
            for tree in value if isinstance(record, Cache) or field.name == "artifacts" else (value,):
                if not isinstance(tree, str):
                    free_vars(tree)


def _check_number(name: str, value: Any, minimum: int) -> None:
    if type(value) is not int or abs(value) > MAX_NUMBER:
        raise PlanError(f"invalid plan: `{name}` is not an integer, or is too large")
    if value < minimum:
        raise PlanError(f"invalid plan: `{name}` must be at least {minimum}, got {value}")
