"""Checks of a plan that arrived over the wire. What is wrong in one would stop every leader that comes to it."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

import attrs

from graft.api.starting import read_json
from graft.errors import ExpressionError, InvalidParams, PlanError
from graft.expressions import free_vars
from graft.plan import Node, Param, Plan
from graft.plan.caching import Cache
from graft.plan.references import checked_plan
from graft.plan.state import StateField
from graft.plan.types import parse_type, render_type

MAX_NUMBER: Final = 2**62  # the engine adds times to it, and stores 64 bits
POSITIVE: Final = frozenset(
    {"timeout_ms", "total_timeout_ms", "queue_timeout_ms", "heartbeat_ms", "ttl_ms", "max_parallel", "max"}
)
"""Fields that are at least 1. Any other whole number of a plan is at least 0, but for a priority."""


def received_plan(data: bytes) -> Plan:
    """The plan that `data` encodes, with expressions, types, numbers and defaults that are well formed.

    Raises PlanError, PlanFormatUnknown.
    """
    plan = checked_plan(data)
    try:
        for record in _records(plan):
            _check(record)
    except (ExpressionError, InvalidParams) as error:
        raise PlanError(f"not a plan: {error.message}") from None
    return plan


def _records(value: Any) -> Iterator[Any]:
    """`value` and every record in it."""
    waiting = [value]
    while waiting:
        each = waiting.pop()
        if isinstance(each, tuple):
            waiting += each
        elif attrs.has(type(each)):
            yield each
            waiting += attrs.astuple(each, recurse=False)


def _check(record: Any) -> None:
    if isinstance(record, (Param, StateField)) and record.default is not None:
        read_json(record.default.encode(), f"the default of {record.name[:80]}")
    if isinstance(record, Node) and record.priority is not None and record.priority[:1] == ("const",):
        _check_number("priority", record.priority[-1], -MAX_NUMBER)  # the engine takes it as it is
    for field in attrs.fields(type(record)):
        value, hint = getattr(record, field.name), str(field.type)
        if value is None and "None" in hint:
            continue
        if hint.startswith("int"):
            _check_number(field.name, value, 1 if field.name in POSITIVE else 0)
        elif hint.startswith("Type"):
            _check_type(value)
        elif "Tree" in hint:
            for tree in value if isinstance(record, Cache) else (value,):
                if not isinstance(tree, str):
                    free_vars(tree)


def _check_number(name: str, value: Any, least: int) -> None:
    if type(value) is not int or abs(value) > MAX_NUMBER:
        raise PlanError(f"not a plan: `{name}` is not a whole number, or is too large")
    if value < least:
        raise PlanError(f"not a plan: `{name}` is {value}, and has to be at least {least}")


def _check_type(type_: Any) -> None:
    try:
        is_type = parse_type(render_type(type_)) == type_
    except (ValueError, TypeError, LookupError, AttributeError, RecursionError):
        is_type = False
    if not is_type:
        raise PlanError(f"not a plan: {repr(type_)[:80]} is not a type")
