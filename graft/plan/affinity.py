"""Affinity rules, which place a step relative to other steps of its run.

`same_as` and `apart_from` name an *anchor*: a task in the same or an enclosing block that finishes first.
"""

from __future__ import annotations

from collections.abc import Iterator

from graft.plan.records import Node, Plan


def anchor_names(plan: Plan) -> frozenset[str] | None:
    """Return the names of all anchors, or None if the plan has no affinity rules."""
    rules = [rule for block in plan.blocks for node in (*block.nodes, *block.finals) for rule in node.affinity]
    return frozenset(rule.target for rule in rules if rule.kind != "spread") if rules else None


def required_anchors(plan: Plan, node: Node, kinds: tuple[str, ...] = ("same_as", "apart_from")) -> Iterator[str]:
    """Yield the anchors outside `node` that it, or a node inside it, has a required rule about."""
    yield from (rule.target for rule in node.affinity if rule.is_required and rule.kind in kinds)
    if (opened := node.action.opens()) is not None and (block := plan.blocks[opened]).kind == "group":
        children = {child.name: child for child in (*block.nodes, *block.finals)}
        for child in children.values():
            yield from (name for name in required_anchors(plan, child, kinds) if name not in children)


def constrained_nodes(plan: Plan) -> Iterator[Node]:
    """Yield the nodes that have a required rule, or are the anchor of one."""
    for block in plan.blocks:
        nodes = (*block.nodes, *block.finals)
        anchors = {name for node in nodes for name in required_anchors(plan, node)}
        yield from (node for node in nodes if node.name in anchors or any(rule.is_required for rule in node.affinity))
