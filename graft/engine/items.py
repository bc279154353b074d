"""Batched creation of map items.

A map without `max_parallel` creates its next batch when the last item of the previous one leaves the queue. This bounds
the cost of a command without idling slots. Items with their own priority, concurrency key or `queue_timeout` are not
batched: they may overtake others, and the timeout counts from the start of the map. Nor are those that await a
computed `timeout`.
"""

from __future__ import annotations

from graft.engine.records import Scope, Step
from graft.engine.replay_rules import ITEM_BATCH_RULES, PLAIN_COUNT_RULES
from graft.engine.state import State

BATCH = 1000
"""Items per batch. This affects replay, so only the simulator may change it."""


def is_held_back(s: State, scope: Scope) -> bool:
    """Return whether a map must wait for the last item of its batch to get a slot."""
    if scope.created % BATCH or scope.slots or s.meta.rules < ITEM_BATCH_RULES:
        return False
    last = s.step_in(scope, scope.created - 1)
    return (
        last is not None and (last.status == "queued" or s.is_stranded(last)) and not (last.due or last.concurrency_key)
    )


def end_of_batch(scope: Scope) -> int:
    """Return the item count at the next batch boundary."""
    return (scope.created // BATCH + 1) * BATCH


def ends_batch(s: State, step: Step) -> bool:
    """Return whether a step is the last item of the latest batch, with more to come."""
    if (step.ordinal + 1) % BATCH:
        return False
    scope = s.scope_of(step)
    return scope.kind == "map" and not scope.slots and step.ordinal + 1 == scope.created < scope.total


def count_plain(s: State, scope: Scope, step: Step, change: int) -> None:
    """Adjust a map's count of plain successes when a step finishes (1) or is reset (-1).

    The count lets readers of a wide map stop once they have found all other items.
    """
    if scope.kind == "map" and step.is_plain and s.meta.rules >= PLAIN_COUNT_RULES:
        s.edit(scope)
        scope.plain = max(0, scope.plain + change)
