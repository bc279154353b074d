"""Checks of the limits that are templates (`graft.plan.computed_limits`)."""

from __future__ import annotations

from typing import Final

from graft.plan.computed_limits import COUNTS, MAX_PARALLEL, REPEAT_EVERY, REPEAT_MAX, TIMEOUT
from graft.plan.types import head, members_of, render_type
from graft_dsl.checks.expression_types import ExpressionTyper
from graft_dsl.declarations import BlockDecl, Expr, NodeDecl
from graft_dsl.suggest import quoted

_DURATION_HEADS: Final = frozenset({"duration", "int", "float", "string", "enum", "any"})


def limit_templates(node: NodeDecl) -> dict[str, Expr]:
    """Return the node's own limits that are templates, by key."""
    repeat = node.keys.get("repeat", {})
    limits = {
        MAX_PARALLEL: node.keys.get("max_parallel"),
        REPEAT_EVERY: repeat.get("every"),
        REPEAT_MAX: repeat.get("max"),
        TIMEOUT: node.keys.get("timeout"),
    }
    return {key: value for key, value in limits.items() if isinstance(value, Expr)}


def check_limits(typing: ExpressionTyper, block: BlockDecl, node: NodeDecl) -> None:
    for key, expr in limit_templates(node).items():
        if key in COUNTS:
            typing.type_of(block, node, expr, "int")
        elif node.of is not None and any(ref.startswith(f"{node.step.name}.") for ref in expr.parsed.refs):
            text = f"this `timeout` cannot read {quoted(node.step.name)}: it is evaluated before that step starts"
            typing.flow.report.error("GR202", text, expr.at, suggestion="use a param, or the result of an earlier node")
        else:
            actual = typing.type_of(block, node, expr)
            if any(head(member) not in _DURATION_HEADS for member in members_of(actual)):
                typing.report_mismatch(expr, "a duration", render_type(actual), quoted(key))
