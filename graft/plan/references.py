"""Reference checks for untrusted plans, which could contain dangling names or a group that opens itself."""

from __future__ import annotations

from collections.abc import Iterator
from graphlib import CycleError, TopologicalSorter

from graft.errors import PlanError
from graft.namespaces import SEPARATOR
from graft.plan.codec import decode
from graft.plan.pools import CLUSTER_PREFIX
from graft.plan.records import Block, Node, Plan


def decode_and_validate(data: bytes) -> Plan:
    """Decode and validate a plan. Raises PlanError or PlanFormatUnknown."""
    plan = decode(data)
    check_references(plan)
    check_confined(plan)
    return plan


def check_confined(plan: Plan) -> None:
    """Raise PlanError if a plan has a name that could refer to something outside its namespace."""
    names = [name for name in (plan.name, *(block.name for block in plan.blocks)) if SEPARATOR in name]
    names += [pool.name for block in plan.blocks for pool in block.resources if pool.name.startswith(CLUSTER_PREFIX)]
    if names:
        raise PlanError(f"not a plan: the name {names[0][:80]} is reserved")


def check_references(plan: Plan) -> None:
    """Raise PlanError unless edges are acyclic and stay in their block, and nodes open only later blocks."""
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
            raise PlanError(f"not a plan: {name[:80]} names {min(unknown)[:80]}, which does not exist")
        if name not in finals and (later := named & finals):
            raise PlanError(f"not a plan: {name[:80]} names {min(later)[:80]}, which is in its `finally`")
    try:
        TopologicalSorter({name: (*node.needs, *node.after) for name, node in nodes.items()}).prepare()
    except CycleError as error:
        raise PlanError(f"not a plan: {error.args[1][0][:80]} waits for itself") from None


def _check_alone(node: Node) -> None:
    """Check that a hook, undo or check has no edges."""
    if node.needs or node.after or node.catch:
        raise PlanError(f"not a plan: {node.name[:80]} has dependencies but belongs to no block")


def _check_opened(plan: Plan, number: int, node: Node) -> None:
    """Check that a node of block `number` opens only later blocks."""
    for inner in _with_inner(node):
        if inner is not node:
            _check_alone(inner)
        opened = inner.action.opens()
        if opened is not None and not number < opened < len(plan.blocks):
            raise PlanError(f"not a plan: {inner.name[:80]} opens block {opened}, which does not come later")


def _with_inner(node: Node) -> Iterator[Node]:
    yield node
    for inner in (node.check, node.undo):
        if inner is not None:
            yield from _with_inner(inner)
