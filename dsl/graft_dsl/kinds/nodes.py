"""The `nodes` kind: a group."""

from __future__ import annotations

from typing import Any

from graft.plan.actions import GroupAction
from graft.plan.types import optional
from graft_dsl.declarations import BlockDecl, NodeDecl
from graft_dsl.grammar.foreign_syntax import TEARDOWN
from graft_dsl.grammar.modifiers import Modifier
from graft_dsl.grammar.node_kind import CheckContext, NodeKind
from graft_dsl.grammar.shapes import Nodes


def check(checks: CheckContext, block: BlockDecl, node: NodeDecl) -> Any:
    if node.block is None:
        return "any"
    inner = node.block.nodes.values()
    outs = ((child.name, child.out or "any", child.partial) for child in inner)
    return ("record", tuple((name, optional(out) if partial else out) for name, out, partial in outs))


def build(node: NodeDecl, numbers: dict[int, int]) -> GroupAction:
    return GroupAction(numbers[id(node.block)])


FINALLY = Modifier(
    "finally",
    Nodes(),
    "opt-in",
    "kind-specific",
    "cleanup nodes that always run after the rest of the group",
    "finally.tidy.run = 'rm x'",
    instead=TEARDOWN,
)
KIND = NodeKind(
    "nodes",
    Nodes(),
    "a group of nodes, run in its own scope",
    "[nodes.ship.nodes.label]",
    check,
    build,
    (FINALLY,),
)
