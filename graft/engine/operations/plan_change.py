"""Switching of scopes to a run's new plan.

A scope switches when it continues or is reopened. A finished scope keeps its `Scope.plan`, so its history stays
readable. Steps keep their ordinals across the switch (`graft.plan.migration`).
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from graft.engine import scopes
from graft.engine.graph import BlockGraph
from graft.engine.limits import carry_over_limits
from graft.engine.records import NONE, Scope, Step
from graft.engine.scheduler import affinity, gates, staying
from graft.engine.state import State
from graft.plan import Node
from graft.plan.migration import shape
from graft.statuses import PLACEABLE


class ChangedNodes:
    """The nodes that an `UpgradeRun` changes. Dynamically added nodes have their own plans and never change."""

    def __init__(self, rerun: Iterable[tuple[int, int]] = (), inside: Iterable[tuple[int, int]] = ()) -> None:
        self._again, self._inside = _by_block(rerun), _by_block(inside)

    def changed_in(self, scope: Scope) -> set[int]:
        """Return the new or changed ordinals of a scope that uses the new plan."""
        return self.changed_in_block(scope.block) if scope.node == NONE and not scope.source else set()

    def changed_in_block(self, block: int) -> set[int]:
        return self._again.get(block, set())

    def contains_changes(self, scope: Scope, ordinal: int) -> bool:
        """Return whether a step's child scope contains changes."""
        return not scope.source and self.node_contains_changes(
            scope.block, ordinal if scope.node == NONE else scope.node
        )

    def node_contains_changes(self, block: int, number: int) -> bool:
        return number in self._inside.get(block, ())


def _by_block(pairs: Iterable[tuple[int, int]]) -> dict[int, set[int]]:
    ordinals: dict[int, set[int]] = {}
    for block, number in pairs:
        ordinals.setdefault(block, set()).add(number)
    return ordinals


NO_CHANGE: Final = ChangedNodes()


def incompatible_ordinals(scope: Scope, old: BlockGraph, new: BlockGraph) -> set[int]:
    """Return the ordinals whose records are invalid because the node was removed or changed shape."""
    if old is new or scope.node != NONE:
        return set()
    old, new = old.static, new.static
    compatible = {i for i in new.ordinals.values() if i < len(old.nodes) and shape(old.nodes[i]) == shape(new.nodes[i])}
    return set(range(len(old.nodes))) - compatible


def switch_plan(s: State, scope: Scope) -> None:
    """Switch a scope to its run's latest plan. Its parent must have switched already."""
    run = s.run_of(scope)
    if scope.source or scope.plan == len(run.previous_plans):
        return
    live = s.live_children(scope)
    for step in live:
        _leave_line(s, step)
    old_nodes = [s.node_of(step) for step in live]
    parent = s.parent_of(scope)
    if parent is not None and (parent.limits or s.node_of(parent).computed_limits):
        # A parent that is being reopened was not live when its own scope switched.
        carry_over_limits(s, parent, _opening_node(s, scope, s.node_of(parent)))
    s.edit(scope)
    scope.plan = len(run.previous_plans)
    if parent is not None:
        block = s.scope_of(parent).block if scope.node != NONE else s.node_of(parent).action.opens()
        assert block is not None, f"{scope} is live, but its node has no block"
        scope.block = block
    if scope.kind == "map":
        scopes.set_map_limits(s, scope)
    for step, old in zip(live, old_nodes, strict=True):
        carry_over_limits(s, step, old)
        if step.gate_line and s.node_of(step).concurrency != old.concurrency:
            gates.follow_rate(s, step)
        _enter_line(s, step)


def _opening_node(s: State, scope: Scope, new: Node) -> Node:
    """Return the node that has opened a scope, as it is in that scope's plan. `new` is its latest version."""
    if scope.node != NONE:
        return s.graph_of(scope).nodes[scope.node]
    nodes = (node for block in s.plan_in(scope).blocks for node in block.nodes)
    return next((node for node in nodes if node.name == new.name and node.action.opens() == scope.block), new)


def _leave_line(s: State, step: Step) -> None:
    """Remove a step from the queue and the ledgers, whose entries depend on its old node."""
    key = (step.run, step.scope, step.ordinal)
    if step.status == "queued":
        s.leave_queue(step)
    elif s.is_stranded(step):
        s.placement.discard(s.line_of(step).requirements, key)
    elif step.member:
        line = s.line_of(step)
        if s.is_attached(step):
            s.ledger.release(step.member, line.requirements.kind, line.requirements.needs)
        s.pool_ledger.release(line.uses, key)
        _invalidate_pools(s, step)


def _enter_line(s: State, step: Step) -> None:
    if step.concurrency_key:
        s.keys.freed[step.concurrency_key] = None  # the limit may have been raised
    if step.status == "queued" or s.is_stranded(step):
        affinity.bind(s, step)
        staying.bind(s, step)
    if step.status == "queued":
        s.enter_queue(step)
    elif s.is_stranded(step):
        s.move(step, "queue", PLACEABLE)
        s.enter_queue(step)
    elif step.member:
        line = s.line_of(step)
        if s.is_attached(step):
            s.ledger.take(step.member, line.requirements.kind, line.requirements.needs)
        s.pool_ledger.take(line.uses, (step.run, step.scope, step.ordinal))
        _invalidate_pools(s, step)


def _invalidate_pools(s: State, step: Step) -> None:
    for name, _ in s.line_of(step).uses:
        s.queue.pool_changed(name)
