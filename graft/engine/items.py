"""When the items of a map become steps, and how many of them simply succeeded.

A map without `max_parallel` makes them in batches: the next one when the last item of the one before has left the
queue. So one command costs a batch at most, however wide the map is, and no slot stays empty for it.

An item that does more than stand in line ends no batch: one with a priority or a key of its own may go before all
others, and a `queue_timeout` counts from when the map began.
"""

from __future__ import annotations

from graft.engine.records import Scope, Step
from graft.engine.state import State

BATCH = 1000
"""Items. It is part of the rules of replay; only the simulation has other sizes."""


def is_held_back(s: State, scope: Scope) -> bool:
    """Whether a map makes no more items for now, because the last one of a batch still waits for a slot."""
    if scope.made % BATCH or scope.slots or s.meta.rules < 7:
        return False
    last = s.step_in(scope, scope.made - 1)
    return last is not None and (last.status == "queued" or s.is_stranded(last)) and not (last.due or last.shares)


def end_of_batch(scope: Scope) -> int:
    """How many items a map has made when it is next asked whether it `is_held_back`."""
    return (scope.made // BATCH + 1) * BATCH


def ends_batch(s: State, step: Step) -> bool:
    """Whether a step is the last item that its map has made, and others were held back behind it."""
    if (step.ordinal + 1) % BATCH:
        return False
    scope = s.scope_of(step)
    return scope.kind == "map" and not scope.slots and step.ordinal + 1 == scope.made < scope.total


def count(s: State, scope: Scope, step: Step, change: int) -> None:
    """A step has ended in its scope (1), or is taken out of it (-1).

    The count lets a reader of a wide map stop when it has found all other items.
    """
    if scope.kind == "map" and step.is_plain and s.meta.rules >= 7:
        s.edit(scope)
        scope.plain = max(0, scope.plain + change)
