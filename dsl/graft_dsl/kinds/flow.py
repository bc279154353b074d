"""The `flow` kind: a sub-flow."""

from __future__ import annotations

from typing import Any

from graft.plan.actions import FlowAction
from graft_dsl.checks.arguments import check_arguments
from graft_dsl.checks.passed_secrets import check_passed_secrets
from graft_dsl.checks.secrets import secret_name
from graft_dsl.declarations import MISSING, BlockDecl, NodeDecl
from graft_dsl.grammar.modifiers import WITH
from graft_dsl.grammar.node_kind import CheckContext, NodeKind
from graft_dsl.grammar.shapes import Text
from graft_dsl.kinds.commands import EMPTY, tree
from graft_dsl.suggest import quoted


def check(checks: CheckContext, block: BlockDecl, node: NodeDecl) -> Any:
    if node.flow is None:
        arguments = node.keys.get("with")
        if arguments is not None:
            checks.typing.type_of(block, node, arguments)
        return "any"
    parameters = {name: (param.type, param.default is MISSING) for name, param in node.flow.params.items()}
    check_arguments(checks, block, node, parameters, False, f"the flow {quoted(node.flow.name)}")
    check_passed_secrets(checks.flow, node)
    return node.flow.result or "any"


def build(node: NodeDecl, numbers: dict[int, int]) -> FlowAction:
    arguments = tree(node.keys.get("with")) or EMPTY
    # The sub-flow's steps read a secret themselves (`graft_dsl.secret_bindings`).
    entries = (entry for entry in arguments[1:] if secret_name(entry[1]) is None)
    return FlowAction(numbers[id(node)], ("dict", *entries))


KIND = NodeKind(
    "flow",
    Text("the path of a flow file, or `file.py:flow`", plain=True),
    "a TOML or Python sub-flow, run in its own scope",
    'flow = "pick.toml"',
    check,
    build,
    (WITH,),
)
