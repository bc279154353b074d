"""The engine's side of `App.settle` and `App.advance`. `graft.sdk.app_tests` has the test's side.

Whether runs can proceed is read from the engine's state, and never inferred from a quiet period, so the answer does not
depend on the machine's load.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from typing import TYPE_CHECKING, Final, NamedTuple

import trio

from graft.api.runs import APP_KINDS, BLOCKING_KINDS, InboxItem, RunSummary, RunView
from graft.engine.backlog import rows
from graft.engine.driver.observer import MemberObserver
from graft.engine.registries.triggers import has_work
from graft.namespaces import unqualified
from graft.service.maintenance.retention import Pruner
from graft.statuses import BAD, BETWEEN_ITERATIONS, CHECK_DELAYED, DEADLINE

if TYPE_CHECKING:
    from graft.engine.records import Run
    from graft.use_cases.connections.connection import OwnerService

FIRST_POLL_SECONDS: Final = 0.001
MAX_POLL_SECONDS: Final = 0.02
TIMEOUT_MARGIN_MS: Final = 1000
"""An eager test stops this far short of a timeout, since real time passes too."""

_FAILURE_KINDS: Final = (*BLOCKING_KINDS, "unreplayable", "quarantined")
_STUCK_KINDS: Final = (*BLOCKING_KINDS, *APP_KINDS, "unplaceable", "quarantined")


class _Timer(NamedTuple):
    remaining_ms: int
    is_timeout: bool


class Settler(MemberObserver):
    """The progress, the clock and the unobserved failures of a test's private engine."""

    def __init__(self, service: OwnerService) -> None:
        self._service = service
        self._host = service._host
        self._orchestrator = self._host.orchestrator
        # The numbers of the runs that have finished, and may have a failure to report, in that order.
        self._finished: dict[int, None] = {}
        # The failures that a caller has received, by run id and generation.
        self._observed_failures: set[tuple[str, int]] = set()
        self._observed_blocks: set[tuple[str, str, int]] = set()
        # The same for those that a call has only shown, as in a status.
        self._shown_failures: set[tuple[str, int]] = set()
        self._shown_blocks: set[tuple[str, str, int]] = set()
        # Skipped time would otherwise expire runs before the test has listed them, or received their failures.
        for observer in self._host.observers:
            if isinstance(observer, Pruner):
                observer.is_enabled = False
        self._orchestrator.scheduler.is_firing = False  # A test must not depend on the time at which it runs.
        self._host.observers.append(self)
        self._orchestrator.peer_calls.on_failure = lambda run: self.observe_failure(unqualified(run.id), run.generation)

    # Progress

    async def wait_until_idle(self) -> int:
        """Wait until only time or a caller can make a run proceed. Return a number that each new run increases."""
        interval = FIRST_POLL_SECONDS
        while self._is_busy():
            await trio.sleep(interval)
            interval = min(MAX_POLL_SECONDS, 1.2 * interval)
        return self._host.engine.state.meta.next_run

    def _is_busy(self) -> bool:
        state = self._host.engine.state
        if any(state.attempts.values()) or state.meta.is_behind or has_work(state):
            return True
        if self._orchestrator.has_more or self._orchestrator.backlog.is_moving:
            return True
        if not self._orchestrator.time.is_caught_up or self._next_timer_ms() <= 0:
            return True
        if any(app.is_connecting or app.vacant_since for app in state.apps.values()):
            return True
        if any(hold.is_passing for hold in state.alias_holds.values()):
            return True
        # A queued step does not count: with nothing running, it waits for a key or a rate limit.
        active = {step.run for step in state.steps.values() if step.status == "ready" or step.awaits_thread}
        active |= {scope.run for scope in state.scopes.values() if scope.status == "concluding"}
        return any(not run.paused for run in state.live_runs() if run.no in active)

    # Time

    def skip_to_timer(self, limit_ms: int) -> int:
        """Move the clock to the next timer, but by at most `limit_ms`, and return by how much."""
        if self._is_busy():  # A timer has just fired in real time.
            return 0
        skipped_ms = int(max(0, min(limit_ms, self._next_timer_ms())))
        self._host.skip_time(skipped_ms)
        return skipped_ms

    def skip_delay(self) -> int | None:
        """Move the clock to the end of the next delay, sleep or backoff, and return by how much.

        Return None if there is none, or if a timeout would expire on the way.
        """
        if self._is_busy():
            return 0
        timers = list(self._timers())
        delay_ms = min((timer.remaining_ms for timer in timers if not timer.is_timeout), default=None)
        if delay_ms is None:
            return None
        if any(timer.is_timeout and timer.remaining_ms < delay_ms + TIMEOUT_MARGIN_MS for timer in timers):
            return None
        skipped_ms = max(0, delay_ms)
        self._host.skip_time(skipped_ms)
        return skipped_ms

    def _next_timer_ms(self) -> float:
        """Return the time until the first timer in memory or on disk, which may be obsolete."""
        state = self._host.engine.state
        stamp = self._orchestrator.time.stamp()
        remaining = [math.inf]
        for heap, time in ((state.timers, stamp["now"]), (state.wakes, stamp["wall"])):
            if heap:
                remaining.append(heap[0][0] - time)
        for index, time in (
            (rows.ENGINE_TIMERS, stamp["now"]),
            (rows.WALL_TIMERS, stamp["wall"]),
            (rows.CLOCK_TIMERS, stamp["wall"] + state.meta.clock_jumps),
        ):
            if (first := state.shelf.first(index)) is not None:
                remaining.append(rows.time_of(first) - time)
        return min(remaining)

    def _timers(self) -> Iterator[_Timer]:
        """Yield the timers in effect. Only the records of a run say which of them are timeouts."""
        view = self._orchestrator.view
        stamp = self._orchestrator.time.stamp()
        state = self._host.engine.state
        if refill_at := state.refill_at:
            yield _Timer(refill_at - stamp["now"], is_timeout=False)
        for gate in state.gates.values():
            if gate.opens_at > state.meta.wall and any(state.keys.count_waiting(line.name) for line in gate.lines):
                yield _Timer(gate.wakes_at - stamp["wall"], is_timeout=False)
        for run in map(view.run, view.live_runs()):
            if run is not None and not run.paused:
                yield from self._timers_of(run, **stamp)

    def _timers_of(self, run: Run, now: int, wall: int) -> Iterator[_Timer]:
        view = self._orchestrator.view
        if run.due_wall:
            yield _Timer(run.due_wall - wall, is_timeout=False)
        for scope in view.scopes_of(run.no):
            if scope.deadline > now and scope.status != "ended":
                yield _Timer(scope.deadline - now, is_timeout=True)
        for step in view.live_steps(run.no):
            if step.deadline:
                yield _Timer(step.deadline - now, is_timeout=True)
            if step.wake:
                yield _Timer(step.wake - wall, is_timeout=step.awaits_answer or step.reason == DEADLINE)
            if step.due:
                is_delay = step.status == "backing_off" or step.reason in (BETWEEN_ITERATIONS, CHECK_DELAYED)
                yield _Timer(step.due - now, is_timeout=not is_delay)

    # Failures

    def run_finished(self, run: int) -> None:
        self._finished[run] = None

    def observe_failure(self, run_id: str, generation: int) -> None:
        """Record that the test or another run has received a run's failure."""
        self._observed_failures.add((run_id, generation))

    def observe_block(self, item: InboxItem) -> bool:
        """Record that the test has been told about a blocked step, and return whether that is the first time."""
        key = _key_of(item)
        is_new = key not in self._observed_blocks
        self._observed_blocks.add(key)
        return is_new

    async def note_shown(self, run: RunSummary | RunView) -> None:
        """Record that the test has seen the state of a run. If that is a failure, the test's end does not raise it."""
        if run.status in BAD:
            self._shown_failures.add((run.run_id, run.generation))
        elif run.waiting is not None:
            self._shown_blocks.update(map(_key_of, await self._service.inbox(run.run_id)))

    async def take_failure(self, *, is_ending: bool) -> RunView | InboxItem | None:
        """Return the oldest unobserved failed run, or else the inbox item of an unobserved blocked one.

        The end of a test omits the runs that it has been shown, and those that only lack a worker.
        """
        known = self._observed_failures | self._shown_failures if is_ending else self._observed_failures
        for no in list(self._finished):
            del self._finished[no]
            run = self._orchestrator.view.run(no)
            if run is None or run.status not in BAD or run.dismissed:
                continue
            if (unqualified(run.id), run.generation) not in known:
                return await self._service.get(unqualified(run.id), brief=True)
        for item in await self._service.inbox():
            if is_ending and (item.kind not in _FAILURE_KINDS or _key_of(item) in self._shown_blocks):
                continue
            if item.kind in _STUCK_KINDS and self.observe_block(item):
                return item
        return None


def _key_of(item: InboxItem) -> tuple[str, str, int]:
    return item.run_id, item.path, item.since
