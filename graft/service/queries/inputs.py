"""A step's inputs, re-evaluated for display. Secrets are masked and never resolved.

Inputs are not stored, because they follow from the plan and earlier results. If a retry has changed those results, this
shows what the step would receive now.
"""

from __future__ import annotations

from functools import partial
from typing import Any, Final

import msgspec

from graft.api.runs import Inputs
from graft.engine.driver.state.secret_params import mask
from graft.engine.driver.state.values import Lookup
from graft.errors import GraftError
from graft.expressions import Tree, compile_tree
from graft.expressions.budget import Strictness
from graft.plan import Node
from graft.plan.actions import FlowAction, evaluated_fields
from graft.plan.records import SECRET_NAME_PREFIX
from graft.plan.spilled import MARK, summarize
from graft.plan.tags import displayed
from graft.worker.logs.redaction import MASK_TEXT
from graft.worker.spilled_inputs import InputLoader

MAX_BYTES: Final = 256 * 1024  # per input


def evaluate_inputs(node: Node, lookup: Lookup) -> Inputs:
    values: dict[str, Any] = {name: getattr(node.action, field) for name, field in node.action.shown}
    unknown: dict[str, str] = {}
    for field in evaluated_fields(type(node.action)):
        name, expression = field.rstrip("_"), getattr(node.action, field)
        if expression is None or expression == ("dict",):
            continue
        try:
            values[name] = _display_value(node, field, expression, lookup)
        except (GraftError, RecursionError) as error:
            unknown[name] = error.message if isinstance(error, GraftError) else "nested too deeply"
    return Inputs(values, unknown)


def _display_value(node: Node, field: str, expression: Tree | str, lookup: Lookup) -> Any:
    if isinstance(expression, str):
        return expression
    if field in node.action.credentials:
        return MASK_TEXT
    variables = partial(_masked_lookup, lookup=lookup)
    value = InputLoader(_reject_read).evaluate(
        compile_tree(expression), variables, forwards=True, strictness=Strictness.LENIENT
    )
    if isinstance(node.action, FlowAction) and isinstance(value, dict):
        value = mask(lookup.block(node.action.block).params, value)
    if len(data := msgspec.json.encode(value)) > MAX_BYTES:
        raise GraftError(f"it is larger than {MAX_BYTES} bytes")
    return displayed(msgspec.json.decode(summarize(data)) if MARK in data else value)


def _reject_read(sha256: str, size: int) -> bytes:
    raise GraftError("it is computed from a large value")


def _masked_lookup(name: str, lookup: Lookup) -> Any:
    if name.startswith(SECRET_NAME_PREFIX):
        return MASK_TEXT
    return lookup.masked_params() if name == "params" else lookup(name)
