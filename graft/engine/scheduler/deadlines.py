"""The limit on how long the scheduler may keep a step from a free member, given the deadlines that count queueing."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from graft.engine.records import Step
from graft.engine.scheduler.wait_index import timeout_group
from graft.engine.state import State

MAX_TIMEOUTS: Final = 32  # the oldest of an async flow; changing this needs new rules


def time_left(s: State, step: Step) -> int | None:
    """Return the milliseconds until a step that has just been queued would time out there, or None if it never would.

    An attempt's `timeout` does not count, because it starts with the attempt.
    """
    now = s.time_of(step.run)
    times = [deadline - now for deadline in (step.due, *_deadlines(s, step, now)) if deadline]
    return max(0, min(times)) if times else None


def _deadlines(s: State, step: Step, now: int) -> Iterator[int]:
    """Yield the engine times at which the step or anything around it times out, or 0 for those that do not."""
    for scope, inner in s.enclosing(step):
        yield inner.deadline
        yield scope.deadline
        # The engine does not know which calls of an async flow are inside a timeout's block, so any of them may be.
        for key in s.waits.page(timeout_group(scope.run, scope.no), (scope.run, scope.no, 0), MAX_TIMEOUTS):
            yield now + s.steps[key].wake - s.meta.wall
