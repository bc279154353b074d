"""The `sleep` kind: a durable timer."""

from __future__ import annotations

from typing import Any

from graft.plan.actions import SleepAction
from graft.plan.types import render_type
from graft_dsl.declarations import BlockDecl, NodeDecl
from graft_dsl.grammar.node_kind import CheckContext, NodeKind
from graft_dsl.grammar.shapes import DurationTemplate


def check(checks: CheckContext, block: BlockDecl, node: NodeDecl) -> Any:
    expr = node.keys.get("sleep")
    if expr is None or expr.constant:
        return "none"
    report = checks.flow.report
    actual = checks.typing.type_of(block, node, expr)
    if actual in ("duration", "int", "float"):
        expr.tree = ("binary", "*", expr.tree, ("const", 1000))  # seconds to milliseconds
    elif actual == "any":
        report.error(
            "GR132",
            "ambiguous duration: this may be a number or a string",
            expr.at,
            expected="a duration",
            suggestion="use `float(…)` for seconds, or `str(…)` for a string such as 15m",
        )
    elif actual != "string":
        report.error("GR132", "wrong type for `sleep`", expr.at, expected="a duration", got=render_type(actual))
    return "none"


def build(node: NodeDecl, numbers: dict[int, int]) -> SleepAction:
    return SleepAction(node.keys["sleep"].tree)


KIND = NodeKind("sleep", DurationTemplate(), "a durable timer that survives restarts", 'sleep = "15m"', check, build)
