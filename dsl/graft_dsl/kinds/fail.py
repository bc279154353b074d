"""The `fail` kind: an explicit failure."""

from __future__ import annotations

from typing import Any

from graft.plan.actions import FailAction
from graft.plan.error_types import custom_type_problem
from graft_dsl.declarations import TODO, BlockDecl, NodeDecl
from graft_dsl.grammar.node_kind import CheckContext, NodeKind
from graft_dsl.grammar.shapes import Fields, KeySpec, TemplateText, Text
from graft_dsl.suggest import quoted


def check(checks: CheckContext, block: BlockDecl, node: NodeDecl) -> Any:
    keys = node.keys.get("fail", {})
    if "message" in keys:
        checks.typing.expect_strings(block, node, [keys["message"]], "a message")
    problem = custom_type_problem(keys["type"]) if "type" in keys else None
    if problem is not None:
        checks.flow.report.error(
            "GR027",
            f"invalid error type {quoted(keys['type'])}: {problem}",
            (*node.at, "fail", "type"),
            expected="a name such as `out_of_stock`",
        )
    return "none" if node.never_succeeds else "any"


def build(node: NodeDecl, numbers: dict[int, int]) -> FailAction:
    keys = node.keys["fail"]
    return FailAction(keys["message"].tree, keys.get("type", "failed"))


KIND = NodeKind(
    "fail",
    Fields(
        {
            "message": KeySpec(TemplateText("a message"), "the error message", required=True),
            "type": KeySpec(
                Text("an error type such as `out_of_stock`"),
                f"the error type, for `catch` and `retry`; `{TODO}` marks an unimplemented step that other nodes may "
                "depend on",
            ),
        },
        shorthand="message",
        example='"no stock left"',
    ),
    "an explicit failure",
    'fail = "no stock left"',
    check,
    build,
    is_mapped=False,
)
