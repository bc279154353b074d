"""Firing of due schedules on the leader.

The engine accepts each scheduled time once, so nothing is persisted here. Schedules follow the system clock; if it is
set back, the engine ignores the repeated times.
"""

from __future__ import annotations

import math
from functools import lru_cache, partial
from typing import Any, Final

import msgspec

from graft.api.validation import scheduled_params
from graft.calendars import Due, next_due, scheduled_times, starts_at
from graft.engine import Engine
from graft.engine.batches import BATCH_SIZE
from graft.engine.commands import (
    ActivateVersion,
    Command,
    DeployFlow,
    FireSchedule,
    PauseSchedule,
    RegisterRelease,
    RemoveSchedules,
    SetClockOffset,
    SetSchedules,
    UnpauseRun,
)
from graft.engine.driver.engine_time import CLOCK_CHECK_SECONDS, EngineTime
from graft.engine.driver.orders import Order, ProposeCommand, SubmitCommand
from graft.engine.driver.state.evaluation import concurrency_key
from graft.engine.driver.state.values import Values
from graft.engine.driver.state.view import StateView
from graft.engine.records import Schedule
from graft.engine.registries.schedules import is_full
from graft.errors import GraftError
from graft.interfaces import Clock
from graft.plan.deployment import DeclaredSchedule, decode_schedule, scheduled_run_id
from graft.statuses import INTERRUPTED

RETRY_SECONDS: Final = 1.0  # while a proposal is in flight or the schedule's queue is full
MAX_FIRINGS_PER_POLL: Final = 20  # schedules fired per poll, which blocks Raft
MAX_REASON_LENGTH: Final = 500
MISSED: Final = "missed: no scheduler was running"
_CHANGES: Final = (
    ActivateVersion,
    DeployFlow,
    FireSchedule,
    PauseSchedule,
    RegisterRelease,
    RemoveSchedules,
    SetClockOffset,
    SetSchedules,
)


class Scheduler:
    """The leader's schedule timer. It is disabled in short-lived processes."""

    def __init__(self, engine: Engine, view: StateView, values: Values, time: EngineTime, clock: Clock) -> None:
        self._engine, self._view, self._values, self._time, self._clock = engine, view, values, time, clock
        self._in_flight: set[str] = set()  # schedules with a proposal in flight
        self._unchecked: list[int] = []  # the runs that `_resume_interrupted` has yet to look at, newest first
        self._is_changed = False
        self._next_poll = math.inf
        self._releases: list[str] = []  # the current one of each app
        self.is_enabled = True

    def start_term(self) -> None:
        self._in_flight.clear()
        self._unchecked = sorted(self._engine.state.runs, reverse=True)
        self._is_changed = True

    def enable(self) -> None:
        self.is_enabled = True
        self.start_term()

    def applied(self, command: Command) -> None:
        self._is_changed |= isinstance(command, _CHANGES)
        if apps := self._engine.state.apps:
            # A timer can make another release current, which brings its own schedules.
            releases = [app.current for app in apps.values()]
            self._is_changed |= releases != self._releases
            self._releases = releases

    @property
    def has_more(self) -> bool:
        return self.is_enabled and self._is_changed

    @property
    def next_deadline(self) -> float:
        """The monotonic time of the next poll. The wait is capped because the system clock may jump."""
        return self._next_poll if self.is_enabled else math.inf

    def poll(self) -> list[Order]:
        """Propose `FireSchedule` for each due schedule."""
        if not self.is_enabled or not (self._is_changed or self._clock.monotonic() >= self._next_poll):
            return []
        self._is_changed, self._next_poll = False, math.inf
        orders, now = self._resume_interrupted(), self._time.clock()
        for name, schedule in sorted(self._engine.state.schedules.items()):
            self._poll_within(CLOCK_CHECK_SECONDS)
            if schedule.paused or name in self._in_flight:
                continue
            if len(orders) >= MAX_FIRINGS_PER_POLL:
                self._is_changed = True
                break
            if (command := self._next_command(schedule, now)) is not None:
                self._in_flight.add(name)
                on_response = partial(self._on_response, name)
                orders.append(ProposeCommand(command, on_response, on_response))
        if self._in_flight:
            self._poll_within(RETRY_SECONDS)
        return orders

    def _resume_interrupted(self) -> list[Order]:
        """Resume a batch of interrupted scheduled and triggered runs, since no user is attached to do so."""
        batch = map(self._engine.state.runs.get, reversed(self._unchecked[-BATCH_SIZE:]))
        del self._unchecked[-BATCH_SIZE:]
        self._is_changed |= bool(self._unchecked)
        unattended = [run for run in batch if run is not None and (run.schedule_lock or run.trigger)]
        interrupted = [run for run in unattended if run.paused == INTERRUPTED]
        return [SubmitCommand(UnpauseRun(run.no, run.paused_at, **self._time.stamp())) for run in interrupted]

    def _poll_within(self, seconds: float) -> None:
        self._next_poll = min(self._next_poll, self._clock.monotonic() + seconds)

    def _on_response(self, name: str, _: Any) -> None:
        """Allow the next proposal. A rejected one is repeated by the next poll."""
        self._in_flight.discard(name)

    def _next_command(self, schedule: Schedule, now: int) -> FireSchedule | None:
        start = next_start(schedule.rule, schedule.last_time)
        if start is None or start > now:
            self._poll_within(math.inf if start is None else (start - now) / 1000)
            return None
        firing = next_due(_decode_rule(schedule.rule), schedule.last_time, now)
        if firing is None:
            return None
        if not firing.is_missed and is_full(self._engine.state, schedule, is_backfill=firing.is_backfill):
            self._poll_within(RETRY_SECONDS)
            return None
        return self._command(schedule, firing)

    def _command(self, schedule: Schedule, firing: Due) -> FireSchedule:
        options: dict[str, Any] = {"missed": firing.missed, "is_backfill": firing.is_backfill, **self._time.stamp()}
        args = (schedule.name, firing.scheduled_at, schedule.plan)
        if firing.is_missed:
            return FireSchedule(*args, reason=MISSED, **options)
        graph = self._view.plan(schedule.plan)
        assert graph is not None, "the plan of a schedule is never dropped"
        run_id = scheduled_run_id(schedule.name, firing.scheduled_at)
        try:
            params = scheduled_params(_decode_rule(schedule.rule), graph.plan, firing.scheduled_at)
            key = concurrency_key(graph.plan, run_id, params, firing.scheduled_at, self._values.new_run_strictness)
            encrypted = msgspec.json.encode(self._values.encrypt_params(run_id, graph.plan.root, params))
        except GraftError as error:
            return FireSchedule(*args, reason=f"not started: {error.message}"[:MAX_REASON_LENGTH], **options)
        return FireSchedule(*args, run_id, encrypted, key, **options)


@lru_cache(maxsize=1024)
def _decode_rule(rule: bytes) -> DeclaredSchedule:
    return decode_schedule(rule)


@lru_cache(maxsize=4096)
def next_start(rule: bytes, after: int) -> int | None:
    """Return the start time for the first scheduled time later than `after`, if there is one."""
    schedule = _decode_rule(rule)
    return next((starts_at(schedule, scheduled_time) for scheduled_time in scheduled_times(schedule, after)), None)
