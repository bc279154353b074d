"""The plan of a run that was started with `--up-to`: its target nodes, their dependencies and their handlers.

The other nodes are removed from the plan, which records the targets in `Plan.up_to`. The engine sees an ordinary flow,
so no retry can start them, and an upgrade selects from the new flow again.

Excluding them when the run starts, as `--only` does, was rejected. That fixes a set of names, so an upgrade would run
every new node and miss a target's new dependencies. Such a run could not wait for its concurrency key either.
"""

from __future__ import annotations

from collections.abc import Iterable, Set
from typing import Any, Final

from attrs import evolve

from graft.errors import UsageError
from graft.plan.actions import ValueAction
from graft.plan.partial_runs import names_read, outputs_of
from graft.plan.placement import anchor_names
from graft.plan.records import Block, Node, Plan
from graft.plan.validators import is_validator

_PLACEHOLDER: Final = Node("", ValueAction(("const", None)), when=("const", False), doc="not selected by `--up-to`")
"""The replacement of a removed node that a handler or a `finally` node refers to. It is always skipped."""


def with_targets(flow: Plan, targets: Iterable[str]) -> Plan:
    """Return the plan that runs the given root nodes and outputs their results."""
    up_to = tuple(sorted(set(targets)))
    selected = _select(flow.root, set(up_to))
    nodes = tuple(node for node in flow.root.nodes if node.name in selected)
    root = evolve(flow.root, nodes=nodes, outputs=outputs_of(*up_to))
    blocks = _reachable_blocks((root, *flow.blocks[1:]))
    plan = evolve(flow, blocks=blocks, hooks=partial_hooks(flow.hooks), up_to=up_to)

    referenced = set(anchor_names(plan) or ())
    for node in (*nodes, *root.finals):
        referenced.update(node.needs, node.after)
        # A `finally` node has no edges from the nodes that it reads.
        referenced.update(variable.partition(".")[0] for variable in names_read(flow, node))
    missing = referenced - selected
    placeholders = (evolve(_PLACEHOLDER, name=node.name) for node in flow.root.nodes if node.name in missing)
    root = evolve(plan.root, nodes=(*plan.root.nodes, *placeholders))
    return evolve(plan, blocks=(root, *blocks[1:]))


def with_same_targets(old: Plan, flow: Plan) -> Plan:
    """Return `flow` with the targets, if any, of a run's plan. Raises UsageError if it lacks one of them."""
    if not old.up_to or flow.up_to == old.up_to:
        return flow
    if missing := set(old.up_to) - {node.name for node in flow.root.nodes}:
        raise UsageError(
            f"the run was started with --up-to {min(missing)}, but the new flow has no such node",
            hint="restore the node, or start a new run",
        )
    return with_targets(flow, old.up_to)


def partial_hooks(hooks: Iterable[Node]) -> tuple[Node, ...]:
    """Remove the `success` hook, which reports that the whole flow has run and may read its outputs."""
    return tuple(hook for hook in hooks if hook.name != "success")


def omitted_nodes(plan: Plan, names: Iterable[str]) -> set[str]:
    """Return those of a flow's root nodes that `--up-to` has left out of `plan`."""
    if not plan.up_to:
        return set()
    return set(names) - {node.name for node in plan.root.nodes if node.doc != _PLACEHOLDER.doc}


class _Dependencies:
    """The incoming edges of a block's nodes. A handler also depends on the nodes whose failures it catches."""

    def __init__(self, block: Block) -> None:
        self.nodes = {node.name: node for node in block.nodes}
        self.caught: dict[str, set[str]] = {name: set() for name in self.nodes}
        for node in block.nodes:
            for catch in node.catch:
                self.caught[catch.to].add(node.name)

    def closure(self, names: Iterable[str]) -> set[str]:
        """Return the given nodes and their transitive dependencies."""
        reached: set[str] = set()
        pending = list(names)
        while pending:
            node = self.nodes[pending.pop()]
            if node.name not in reached:
                reached.add(node.name)
                pending += (*node.needs, *node.after, *self.caught[node.name])
        return reached


def _select(block: Block, targets: Set[str]) -> set[str]:
    """Return the names of the nodes to run."""
    graph = _Dependencies(block)
    selected = graph.closure([*targets, *filter(is_validator, graph.nodes)])
    last_targets = targets - graph.closure(need for name in targets for need in graph.nodes[name].needs)

    # These nodes run only after a failure. The successors of a handler count, since one of them may fail the run.
    handling: set[str] = set()

    def handles_failure(node: Node) -> bool:
        follows_handler = bool(node.needs) and handling.issuperset(node.needs) and node.join != "all_done"
        return follows_handler or not graph.caught[node.name].isdisjoint(selected)

    while added := [node for node in block.nodes if node.name not in handling and handles_failure(node)]:
        for node in added:
            handling.add(node.name)
            selected.add(node.name)
            # A handler that `test` shares with `release` may read `release.error`, which must not start `release`.
            boundary = last_targets | (graph.caught[node.name] - selected)
            for name in node.after:
                inputs = graph.closure([name])
                if inputs.isdisjoint(boundary):
                    selected.update(inputs)
    return selected


def _reachable_blocks(blocks: tuple[Block, ...]) -> tuple[Block, ...]:
    """Remove the groups and sub-flows that no node opens, and renumber the others."""
    reached = {0}
    for number, block in enumerate(blocks):  # A node opens only later blocks.
        if number not in reached:
            continue
        for node in (*block.nodes, *block.finals):
            for part in filter(None, (node, node.check, node.undo)):
                if (opened := part.action.opens()) is not None:
                    reached.add(opened)
    numbers = {old: new for new, old in enumerate(sorted(reached))}

    def renumber(node: Node) -> Node:
        action: Any = node.action
        if (opened := action.opens()) is not None:
            action = evolve(action, block=numbers[opened])
        check = node.check and renumber(node.check)
        undo = node.undo and renumber(node.undo)
        return evolve(node, action=action, check=check, undo=undo)

    return tuple(
        evolve(block, nodes=tuple(map(renumber, block.nodes)), finals=tuple(map(renumber, block.finals)))
        for number, block in enumerate(blocks)
        if number in reached
    )
