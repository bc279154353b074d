"""Firing of due schedules on the leader.

The engine accepts each scheduled time once, so nothing is persisted here. Schedules follow the system clock; if it is
set back, the engine ignores the repeated times.

A heap has the time at which each schedule next needs attention, and the engine reports which ones have changed. So
neither a change nor an idle poll costs more because there are more schedules.
"""

from __future__ import annotations

import heapq
import math
from functools import lru_cache, partial
from itertools import islice, takewhile
from typing import Any, Final

import msgspec
from attrs import evolve

from graft.api.validation import scheduled_params
from graft.calendars import MAX_TIMES_PER_CALL, Due, first_common_time, next_due, next_start, scheduled_times
from graft.engine import Engine
from graft.engine.batches import BATCH_SIZE
from graft.engine.commands import Command, FireSchedule, SetClockOffset, UnpauseRun
from graft.engine.driver.engine_time import CLOCK_CHECK_SECONDS, EngineTime
from graft.engine.driver.orders import Order, ProposeCommand, SubmitCommand
from graft.engine.driver.state.evaluation import concurrency_key
from graft.engine.driver.state.values import Values
from graft.engine.driver.state.view import StateView
from graft.engine.records import Schedule
from graft.engine.registries.schedules import MISSED, attended_at, is_full, is_silenced, target
from graft.errors import GraftError
from graft.interfaces import Clock
from graft.plan.deployment import LATE_MS, DeclaredSchedule, decode_schedule, encode_schedule, scheduled_run_id
from graft.plan.hooks import LATE_EVENT
from graft.statuses import INTERRUPTED

RETRY_SECONDS: Final = 1.0  # while a proposal is in flight or the schedule's queue is full
MAX_FIRINGS_PER_POLL: Final = 20  # schedules fired per poll, which blocks Raft
MAX_INDEXED_PER_POLL: Final = 200  # changed schedules whose next time a poll computes
MAX_IN_FLIGHT: Final = 200  # proposals, so that a burst leaves room for other commands
MAX_REASON_LENGTH: Final = 500
NOT_DEPLOYED: Final = "not started: its flow is not deployed"


class Scheduler:
    """The leader's schedule timer. It is disabled in short-lived processes."""

    def __init__(self, engine: Engine, view: StateView, values: Values, time: EngineTime, clock: Clock) -> None:
        self._engine, self._view, self._values, self._time, self._clock = engine, view, values, time, clock
        self._in_flight: set[str] = set()  # schedules with a proposal in flight
        self._unchecked: list[int] = []  # the runs that `_resume_interrupted` has yet to look at, newest first
        self._wakes: dict[str, int] = {}  # by schedule, in Unix ms
        self._heap: list[tuple[int, str]] = []  # An entry that differs from `_wakes` is obsolete.
        self._next_poll = math.inf
        self.is_enabled = True
        self.is_firing = True  # False in an app's test, whose triggers still need `is_enabled`

    def start_term(self) -> None:
        state = self._engine.state
        self._in_flight.clear()
        self._unchecked = sorted(state.runs, reverse=True)
        state.changed_schedules.update(state.schedules)

    def enable(self) -> None:
        self.is_enabled = True
        self.start_term()

    def applied(self, command: Command) -> None:
        if isinstance(command, SetClockOffset):
            self._poll_within(0)

    @property
    def has_more(self) -> bool:
        has_work = self._unchecked or self._engine.state.changed_schedules or self._clock.monotonic() >= self._next_poll
        return self.is_enabled and bool(has_work)

    @property
    def next_deadline(self) -> float:
        """The monotonic time of the next poll. The wait is capped because the system clock may jump."""
        return self._next_poll if self.is_enabled else math.inf

    def poll(self) -> list[Order]:
        """Propose `FireSchedule` for each due schedule."""
        if not self.has_more:
            return []
        orders, now = self._resume_interrupted(), self._time.clock()
        self._index_changes()
        for _ in range(MAX_FIRINGS_PER_POLL):
            if not self._heap or self._heap[0][0] > now or len(self._in_flight) >= MAX_IN_FLIGHT:
                break
            if (schedule := self._pop()) is not None and (command := self._next_command(schedule, now)) is not None:
                self._in_flight.add(schedule.name)
                on_response = partial(self._on_response, command)
                orders.append(ProposeCommand(command, on_response, on_response))
        self._next_poll = math.inf
        if self._heap and len(self._in_flight) < MAX_IN_FLIGHT:
            self._poll_within(min(CLOCK_CHECK_SECONDS, (self._heap[0][0] - now) / 1000))
        if self._in_flight:
            self._poll_within(RETRY_SECONDS)
        return orders

    def _index_changes(self) -> None:
        """Compute the next time of a batch of changed schedules."""
        state = self._engine.state
        # The order of a set differs between processes, which a simulation must not notice.
        for name in heapq.nsmallest(MAX_INDEXED_PER_POLL, state.changed_schedules):
            state.changed_schedules.remove(name)
            schedule = state.schedules.get(name)
            if self.is_firing and schedule is not None and not is_silenced(schedule):
                self._wake_at(name, next_start(*pending_times(schedule)))
        if len(self._heap) > 2 * len(state.schedules):
            self._wakes = {name: time for name, time in self._wakes.items() if name in state.schedules}
            self._heap = sorted((time, name) for name, time in self._wakes.items())

    def _wake_at(self, name: str, time: int | None) -> None:
        if time is not None and self._wakes.get(name) != time:
            self._wakes[name] = time
            heapq.heappush(self._heap, (time, name))

    def _pop(self) -> Schedule | None:
        """Take the first entry from the heap, and return its schedule if that may fire."""
        time, name = heapq.heappop(self._heap)
        if self._wakes.get(name) != time:
            return None
        del self._wakes[name]
        schedule = self._engine.state.schedules.get(name)
        return None if schedule is None or is_silenced(schedule) or name in self._in_flight else schedule

    def _resume_interrupted(self) -> list[Order]:
        """Resume a batch of interrupted scheduled and triggered runs, since no user is attached to do so."""
        batch = map(self._engine.state.runs.get, reversed(self._unchecked[-BATCH_SIZE:]))
        del self._unchecked[-BATCH_SIZE:]
        unattended = [run for run in batch if run is not None and (run.schedule_lock or run.trigger)]
        interrupted = [run for run in unattended if run.paused == INTERRUPTED]
        return [SubmitCommand(UnpauseRun(run.no, run.paused_at, **self._time.stamp())) for run in interrupted]

    def _poll_within(self, seconds: float) -> None:
        self._next_poll = min(self._next_poll, self._clock.monotonic() + seconds)

    def _on_response(self, command: FireSchedule, _: Any) -> None:
        """Allow the next proposal. A rejected one is repeated after a while."""
        self._in_flight.discard(command.schedule)
        if (schedule := self._engine.state.schedules.get(command.schedule)) is not None:
            if schedule.paused or schedule.last_time < command.scheduled_time:
                self._retry(schedule, self._time.clock())
            else:
                self._engine.state.changed_schedules.add(schedule.name)

    def _retry(self, schedule: Schedule, now: int) -> None:
        self._wake_at(schedule.name, now + int(RETRY_SECONDS * 1000))

    def _next_command(self, schedule: Schedule, now: int) -> FireSchedule | None:
        """Return the command for a schedule's oldest due time, or else arrange to look at it again."""
        state = self._engine.state
        encoded, after = pending_times(schedule)
        rule = _decode_rule(encoded)
        if schedule.paused:
            after = max(after, schedule.missed_until)
        start = next_start(encoded, after)
        if start is None or start > now:
            self._wake_at(schedule.name, start)
            return None
        plan, _ = target(state, schedule)
        if schedule.paused:  # Nobody has asked for this pause, so its times are late.
            times = self._missed_times(plan, rule, after, now + 1)
            return FireSchedule(schedule.name, 0, plan, missed_times=times, **self._time.stamp()) if times else None
        if not plan and (rule.catch_up != "none" or now - start <= LATE_MS):
            # The flow may be back in a moment, when the rest of a release's workers have connected.
            self._wake_at(schedule.name, start + LATE_MS + 1 if rule.catch_up == "none" else None)
            return None
        is_patient = rule.catch_up == "none" and not is_full(state, schedule, is_backfill=False)
        firing = next_due(rule, after, attended_at(state.meta, start, now) if is_patient and plan else now)
        if firing is None or (not firing.is_missed and is_full(state, schedule, is_backfill=firing.is_backfill)):
            self._retry(schedule, now)
            return None
        return self._command(schedule, firing, plan, self._missed_times(plan, rule, after, firing.scheduled_at))

    def _missed_times(self, plan: str, rule: DeclaredSchedule, after: int, before: int) -> tuple[int, ...]:
        """Return a batch of the scheduled times between two others, if the flow has a `late` hook to report them."""
        graph = self._view.plan(plan) if plan else None
        if graph is None or LATE_EVENT not in graph.hooks:
            return ()
        return tuple(takewhile(lambda time: time < before, islice(scheduled_times(rule, after), MAX_TIMES_PER_CALL)))

    def _command(self, schedule: Schedule, firing: Due, plan: str, missed_times: tuple[int, ...]) -> FireSchedule:
        options: dict[str, Any] = {"missed": firing.missed, "is_backfill": firing.is_backfill, **self._time.stamp()}
        options["missed_times"] = missed_times
        args = (schedule.name, firing.scheduled_at, plan)
        if firing.is_missed or not plan:
            return FireSchedule(*args, reason=MISSED if plan else NOT_DEPLOYED, **options)
        graph = self._view.plan(plan)
        assert graph is not None, "the plan of a schedule is never dropped"
        run_id = scheduled_run_id(schedule.name, firing.scheduled_at)
        try:
            params = scheduled_params(_decode_rule(schedule.rule), graph.plan, firing.scheduled_at)
            key = concurrency_key(graph.plan, run_id, params, firing.scheduled_at, self._values.new_run_strictness)
            encrypted = msgspec.json.encode(self._values.encrypt_params(run_id, graph.plan.root, params))
        except GraftError as error:
            problem = " ".join(error.message.split())  # A history has one line for each time.
            return FireSchedule(*args, reason=f"not started: {problem}"[:MAX_REASON_LENGTH], **options)
        return FireSchedule(*args, run_id, encrypted, key, **options)


def pending_times(schedule: Schedule) -> tuple[bytes, int]:
    """Return the encoded rule that gives a schedule's next firing, and the time after which to look for it.

    A time before an edit counts only if the timing that was then in force included it too, and it keeps that jitter.
    """
    after = schedule.last_time
    for encoded, until in schedule.former_timings:
        rule = _decode_rule(schedule.rule)
        former = _decode_rule(encoded)
        if (due := first_common_time(former, rule, after, until)) is not None:
            return encode_schedule(evolve(rule, jitter_ms=former.jitter_ms)), due - 1
        after = max(after, until)
    return schedule.rule, after


@lru_cache(maxsize=1024)
def _decode_rule(rule: bytes) -> DeclaredSchedule:
    return decode_schedule(rule)
