"""The `value` kind: a computed value."""

from __future__ import annotations

from typing import Any

from graft.plan.actions import ValueAction
from graft_dsl.declarations import BlockDecl, NodeDecl
from graft_dsl.grammar.node_kind import CheckContext, NodeKind
from graft_dsl.grammar.shapes import Anything


def check(checks: CheckContext, block: BlockDecl, node: NodeDecl) -> Any:
    expr = node.keys.get("value")
    return "any" if expr is None else checks.typing.type_of(block, node, expr)


def build(node: NodeDecl, numbers: dict[int, int]) -> ValueAction:
    return ValueAction(node.keys["value"].tree)


KIND = NodeKind(
    "value",
    Anything(),
    "a value computed from expressions",
    'value = { total = "${ sum(prices.out) }" }',
    check,
    build,
)
