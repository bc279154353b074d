"""Limits on, and deduplication of, dynamically added nodes, which `graft.engine.expansion` runs.

The limits are checked before a success is recorded. A step that exceeds them fails, and its result is discarded.
"""

from __future__ import annotations

from hashlib import blake2b
from typing import Final

from graft.engine import errors
from graft.engine.commands import AttemptSettled
from graft.engine.graph import PlanGraph, added_graph
from graft.engine.records import NONE, Scope, Step
from graft.engine.replay_rules import ADDED_KEY_RULES
from graft.engine.state import State
from graft.plan import ErrorRecord
from graft.plan.added_nodes import MAX_LEVELS, MAX_NODES

DUPLICATE: Final = "a step with its idempotency key was already added"


def decode_added(s: State, step: Step, command: AttemptSettled) -> PlanGraph | None:
    """Return the plan added by a successful attempt, if its node has `expands` and it is not being cancelled."""
    if command.status != "succeeded" or command.adds is None or step.status != "running":
        return None
    return added_graph(command.adds) if s.node_of(step).expands else None


def count_nodes(graph: PlanGraph) -> int:
    return sum(len(block.nodes) + len(block.finals) for block in graph.plan.blocks)


def check_limits(s: State, step: Step, graph: PlanGraph) -> ErrorRecord | None:
    """Return an error if adding `graph` would exceed the run's limits."""
    before, count = s.run_of(step).added, count_nodes(graph)
    if before + count > MAX_NODES:
        message = f"the steps of a run can add {MAX_NODES} nodes: there are {before}, and this would be {count} more"
    elif _levels(s, s.scope_of(step)) >= MAX_LEVELS:
        message = f"steps that were added can add others on {MAX_LEVELS} levels, and this is the last one"
    else:
        return None
    return errors.step_error(s, step, "too_large", message)


def claim_keys(s: State, scope: Scope) -> list[int]:
    """Record the idempotency keys of the nodes added in `scope`, and return the ordinals to skip as duplicates.

    The outermost added scope holds the keys, because it waits for every step in it and fails with any of them. A key
    counts for one generation, since a manual retry may discard the step that has it.
    """
    graph, run = s.graph_of(scope), s.runs[scope.run]
    keys = {ordinal: key for ordinal in graph.body if (key := graph.nodes[ordinal].key)}
    if s.meta.rules < ADDED_KEY_RULES or not keys:
        return []
    owner = outer = scope
    while outer.parent_scope != NONE:
        outer = s.scopes[scope.run, outer.parent_scope]
        owner = outer if outer.added else owner
    digests = {i: blake2b(f"{run.generation}:{key}".encode(), digest_size=12).digest() for i, key in keys.items()}
    duplicates = [ordinal for ordinal, digest in digests.items() if digest in owner.added_keys]
    s.edit(owner)
    owner.added_keys += b"".join(digest for digest in digests.values() if digest not in owner.added_keys)
    if duplicates and scope.source == scope.no:  # they do not count towards the limit
        s.edit(run)
        run.added -= sum(1 + graph.needs[ordinal] for ordinal in duplicates)
    return [next(iter(graph.need_sources[ordinal]), ordinal) for ordinal in duplicates]  # a delay precedes its step


def _levels(s: State, scope: Scope) -> int:
    """Return the nesting depth of added plans at `scope`."""
    count = 0
    while scope.source:
        count += 1
        scope = s.scopes[scope.run, s.scopes[scope.run, scope.source].parent_scope]
    return count
