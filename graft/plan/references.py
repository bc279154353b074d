"""Whether what a plan names is there. A compiled plan is sound; one that came from elsewhere may be anything, and a
group that opens itself would never come to an end.
"""

from __future__ import annotations

from collections.abc import Iterator
from graphlib import CycleError, TopologicalSorter

from graft.errors import PlanError
from graft.plan.codec import decode
from graft.plan.records import Block, Node, Plan


def checked_plan(data: bytes) -> Plan:
    """The plan that `data` encodes. Raises PlanError, PlanFormatUnknown."""
    plan = decode(data)
    check_references(plan)
    return plan


def check_references(plan: Plan) -> None:
    """Raises PlanError unless nodes name others of their block, not in a circle, and open only blocks that come later
    (see `Node` and `Plan`)."""
    for node in plan.hooks:
        _check_alone(node)
        _check_opened(plan, len(plan.blocks), node)
    for number, block in enumerate(plan.blocks):
        _check_edges(block)
        for node in (*block.nodes, *block.finals):
            _check_opened(plan, number, node)


def _check_edges(block: Block) -> None:
    nodes = {node.name: node for node in (*block.nodes, *block.finals)}
    if len(nodes) < len(block.nodes) + len(block.finals):
        raise PlanError(f"not a plan: two nodes of {block.name[:80]} have the same name")
    finals = {node.name for node in block.finals}
    for name, node in nodes.items():
        named = {*node.needs, *node.after, *(catch.to for catch in node.catch)}
        if unknown := named - nodes.keys():
            raise PlanError(f"not a plan: {name[:80]} names {min(unknown)[:80]}, which is not there")
        if name not in finals and (later := named & finals):
            raise PlanError(f"not a plan: {name[:80]} names {min(later)[:80]}, which is in its `finally`")
    try:
        TopologicalSorter({name: (*node.needs, *node.after) for name, node in nodes.items()}).prepare()
    except CycleError as error:
        raise PlanError(f"not a plan: {error.args[1][0][:80]} waits for itself") from None


def _check_alone(node: Node) -> None:
    """A hook, an `undo` or a `check` stands in no block."""
    if node.needs or node.after or node.catch:
        raise PlanError(f"not a plan: {node.name[:80]} names other nodes, and stands beside none")


def _check_opened(plan: Plan, number: int, node: Node) -> None:
    """`number`: of the block that it is in."""
    for each in _with_inner(node):
        if each is not node:
            _check_alone(each)
        opened = each.action.opens()
        if opened is not None and not number < opened < len(plan.blocks):
            raise PlanError(f"not a plan: {each.name[:80]} opens block {opened}, which does not come later")


def _with_inner(node: Node) -> Iterator[Node]:
    yield node
    for each in (node.check, node.undo):
        if each is not None:
            yield from _with_inner(each)
