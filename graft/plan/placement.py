"""The choice of where a node's attempts run: executors and affinity rules.

`thread` and `process` are local, and stored in a Python action. Any other name is stored in the node, outside the
action and thus outside cache keys. `--executor` rewrites the plan, so the choice is as durable as the run,
but leaves the actions alone.

Affinity rules place a step relative to other steps of its run. `same_as` and `apart_from` name an *anchor*: a task in
the same or an enclosing block that finishes first.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

from attrs import evolve

from graft.errors import PlanError
from graft.plan.calls import needs_coroutine
from graft.plan.records import Node, Plan
from graft.utilities.suggestions import most_similar

LOCAL_EXECUTORS: Final = ("thread", "process")
EXECUTOR_NAME: Final = re.compile(r"[A-Za-z][A-Za-z0-9_-]{0,62}")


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


def misspelled_local(name: str) -> str | None:
    """Return the local executor that `name` closely resembles. Such names are reserved, so typos fail to compile."""
    return most_similar(name.lower(), LOCAL_EXECUTORS, min_similarity=0.83)


def with_executor(plan: Plan, executor: str) -> Plan:
    """Move every step that can run as a job to `executor`, unless that is empty.

    Hooks are not moved to an external executor, so that they can report its failure.
    """
    if executor in ("", plan.executor):
        return plan
    for node in () if executor in LOCAL_EXECUTORS else constrained_nodes(plan):
        if any(_executors(_move(node, executor))):
            raise PlanError(
                f"`{node.name}` cannot move to the executor {executor}: a required `affinity` depends on its member",
                hint="move the rule into `prefer`, or set `executor` on the other nodes instead",
            )

    def moved(nodes: tuple[Node, ...]) -> tuple[Node, ...]:
        return tuple(_move(node, executor) for node in nodes)

    blocks = tuple(evolve(block, nodes=moved(block.nodes), finals=moved(block.finals)) for block in plan.blocks)
    hooks = moved(plan.hooks) if executor in LOCAL_EXECUTORS else plan.hooks
    return evolve(plan, blocks=blocks, hooks=hooks, executor=executor)


def _move(node: Node, executor: str) -> Node:
    if node.check or node.undo:
        node = evolve(
            node, check=node.check and _move(node.check, executor), undo=node.undo and _move(node.undo, executor)
        )
    if not node.action.has_executor or needs_coroutine(node):
        return node
    if executor in LOCAL_EXECUTORS:
        return evolve(node, executor="", local_executor=executor)
    return evolve(node, executor=executor, local_executor="")


def external_executors(plan: Plan) -> dict[str, str]:
    """Map each external executor of `plan` to the name of the first node that uses it."""
    users: dict[str, str] = {}
    for node in (*(node for block in plan.blocks for node in (*block.nodes, *block.finals)), *plan.hooks):
        for executor in _executors(node):
            users.setdefault(executor, node.name)
    return users


def has_local_tasks(plan: Plan) -> bool:
    """Return whether any task of `plan` runs on a member instead of as a job."""

    def is_local(node: Node) -> bool:
        return (node.action.is_task and not node.executor) or any(map(is_local, filter(None, (node.check, node.undo))))

    return any(map(is_local, (*(node for block in plan.blocks for node in (*block.nodes, *block.finals)), *plan.hooks)))


def _executors(node: Node) -> Iterator[str]:
    if node.executor:
        yield node.executor
    for inner in filter(None, (node.check, node.undo)):
        yield from _executors(inner)
