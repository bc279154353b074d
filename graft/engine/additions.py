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
from graft.engine.replay_rules import ADDED_KEY_RULES, LASTING_KEY_RULES
from graft.engine.state import State
from graft.plan import ErrorRecord
from graft.plan.added_nodes import MAX_LEVELS, MAX_NODES

DUPLICATE: Final = "a step with its idempotency key was already added"
ANY_GENERATION: Final = 0
DIGEST_BYTES: Final = 12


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

    The outermost added scope holds all keys, because it waits for every step in it and fails with any of them. An inner
    scope also remembers its own, for `release_keys`.
    """
    graph, run = s.graph_of(scope), s.runs[scope.run]
    keys = {ordinal: key for ordinal in graph.body if (key := graph.nodes[ordinal].key)}
    if s.meta.rules < ADDED_KEY_RULES or not keys:
        return []
    owner = _outermost_added(s, scope)
    # Under earlier rules, a key counts for one generation. A run that is in flight may have both kinds.
    generations = (ANY_GENERATION, run.generation) if s.meta.rules >= LASTING_KEY_RULES else (run.generation,)
    duplicates = []
    claimed = []
    for ordinal, key in keys.items():
        digests = [blake2b(f"{number}:{key}".encode(), digest_size=DIGEST_BYTES).digest() for number in generations]
        if any(digest in owner.added_keys for digest in digests):
            duplicates.append(ordinal)
        else:
            claimed.append(digests[0])
    s.edit(owner)
    owner.added_keys += b"".join(claimed)
    if scope is not owner and s.meta.rules >= LASTING_KEY_RULES:
        s.edit(scope)
        scope.added_keys = b"".join(claimed)
    if duplicates and scope.source == scope.no:  # they do not count towards the limit
        s.edit(run)
        run.added -= sum(1 + graph.needs[ordinal] for ordinal in duplicates)
    return [next(iter(graph.need_sources[ordinal]), ordinal) for ordinal in duplicates]  # a delay precedes its step


def release_keys(s: State, scope: Scope) -> None:
    """Free the keys of a scope that a retry or an upgrade discards, so that their steps can be added again."""
    if not scope.added_keys or (owner := _outermost_added(s, scope)) is scope:
        return
    s.edit(owner)
    s.edit(scope)
    for start in range(0, len(scope.added_keys), DIGEST_BYTES):
        owner.added_keys = owner.added_keys.replace(scope.added_keys[start : start + DIGEST_BYTES], b"")
    scope.added_keys = b""


def _outermost_added(s: State, scope: Scope) -> Scope:
    outermost = scope
    while scope.parent_scope != NONE:
        scope = s.scopes[scope.run, scope.parent_scope]
        if scope.added:
            outermost = scope
    return outermost


def _levels(s: State, scope: Scope) -> int:
    """Return the nesting depth of added plans at `scope`."""
    count = 0
    while scope.source:
        count += 1
        scope = s.scopes[scope.run, s.scopes[scope.run, scope.source].parent_scope]
    return count
