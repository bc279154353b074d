"""The `until` kind: a durable timer with an absolute deadline."""

from __future__ import annotations

from typing import Any

from graft.plan.actions import UntilAction
from graft.plan.types import render_type
from graft_dsl.declarations import BlockDecl, NodeDecl
from graft_dsl.grammar.node_kind import CheckContext, NodeKind
from graft_dsl.grammar.shapes import DatetimeTemplate


def check(checks: CheckContext, block: BlockDecl, node: NodeDecl) -> Any:
    expr = node.keys.get("until")
    if expr is None or expr.constant:
        return "none"
    actual = checks.typing.type_of(block, node, expr)
    if actual not in ("datetime", "string", "any"):
        checks.flow.report.error(
            "GR132", "wrong type for `until`", expr.at, expected="a datetime or a string", got=render_type(actual)
        )
    return "none"


def build(node: NodeDecl, numbers: dict[int, int]) -> UntilAction:
    return UntilAction(node.keys["until"].tree)


KIND = NodeKind(
    "until",
    DatetimeTemplate(),
    "a durable timer that fires at a given time",
    "until = 2026-12-24T18:00:00+01:00",
    check,
    build,
)
