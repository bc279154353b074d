"""Schedules in virtual time, across clock changes, leader changes and downtime."""

from __future__ import annotations

from collections import deque
from itertools import count, takewhile
from pathlib import Path
from typing import Any

import msgspec
import pytest

from graft.calendars import scheduled_times
from graft.engine.commands import (
    Command,
    FireSchedule,
    PauseRun,
    RegisterMember,
    RegisterPlan,
    RegisterRelease,
    RemoveSchedules,
    SetSchedules,
)
from graft.engine.driver.environment import Capacity, MemberEnvironment
from graft.engine.driver.orchestrator import Orchestrator
from graft.engine.driver.orders import ProposeCommand, SubmitCommand
from graft.engine.records import ReleaseFlow, ScheduleFiring
from graft.engine.registries.schedules import MISSED, SKIPPED
from graft.plan import encode, plan_hash
from graft.plan.apps import VACANCY_MS, slot_kind
from graft.plan.deployment import encode_schedule
from graft.raft.driver.bootstrap import Founding
from graft.raft.driver.overlay import Overlay
from graft.service.queries.history import RunReader
from graft.statuses import INTERRUPTED, MANUAL
from graft.storage.memory import MemoryStore
from graft_dsl import compile_text
from tests.calendars.test_moments import DAY, END, HOUR, MINUTE, START_MS, by_hand
from tests.engine.driver.heap import World
from tests.raft.driver.members import SplitMix64
from tests.support.attempts import for_release

VALUE = """
[nodes.a]
value = "${ params.day }"
[outputs]
day = "${ a.out }"
"""
FLOW = f"""
name = "report"
[params.day]
type = "date"
default = 2000-01-01
{VALUE}
[[schedules]]
"""


class Leaders:
    """Members that take turns leading, without Raft.

    Commands from the leader (`half`) apply to all members immediately. `passed` is the elapsed time and `set` is the
    wall clock offset.
    """

    def __init__(self, schedule: str, nodes: str = VALUE, members: str = "a") -> None:
        self.passed = self.set = 0
        self.halves = deque(
            Orchestrator(
                MemberEnvironment(Founding(id), MemoryStore(), self, SplitMix64(1)),
                Capacity((("*", 4),)),
                Overlay(),
                strict=True,
            )
            for id in members
        )
        self.half.start_term()
        self._indexes = count(1)
        self.started: list[int] = []
        compiled = compile_text(FLOW.replace(VALUE, nodes) + schedule, base=Path("/"))
        rules = tuple(map(encode_schedule, compiled.schedules))
        self.apply(RegisterPlan(encode(compiled.plan), **self.half.time.stamp()))
        self.apply(SetSchedules(plan_hash(compiled.plan), "/", rules, **self.half.time.stamp()))

    @property
    def half(self) -> Orchestrator:
        return self.halves[0]

    def monotonic(self) -> float:
        return self.passed / 1000

    boottime = monotonic

    def wall(self) -> int:
        return START_MS + self.passed + self.set

    def apply(self, command: Command) -> None:
        before, index = self.half.engine.state.meta.next_run, next(self._indexes)
        applied, *_ = [half.apply(index, command) for half in self.halves]
        for half in self.halves:
            half.view.stage(half.drain())
        if self.half.engine.state.meta.next_run > before and isinstance(command, FireSchedule):
            self.started.append(self.past()[-1].moment)
        self.carry_out(self.half.dispatch([applied]))

    def carry_out(self, orders: list[Any]) -> None:
        for order in orders:
            if isinstance(order, ProposeCommand):
                self.apply(order.command)
                order.on_applied(None)
            elif isinstance(order, SubmitCommand):
                self.apply(order.command)

    def go_on(self, milliseconds: int) -> None:
        self.passed += milliseconds
        self.poll_half()

    def poll_half(self) -> None:
        self.carry_out(self.half.poll())
        while self.half.has_more:
            self.carry_out(self.half.poll())

    def sleep(self, milliseconds: int) -> None:
        """Advance time with no leader, then elect the next member."""
        self.half.end_term()
        self.passed += milliseconds
        self.halves.rotate()
        self.half.start_term()
        self.poll_half()

    def past(self) -> tuple[ScheduleFiring, ...]:
        (schedule,) = self.half.engine.state.schedules.values()
        return schedule.past


@pytest.mark.parametrize("zone", ["Europe/Amsterdam", *for_release("America/New_York", "Australia/Lord_Howe")])
def test_year_of_firings_with_failovers_matches_calendar(zone: str) -> None:
    leader = Leaders(f'cron = "30 2 * * *"\ntz = "{zone}"\ncatch_up = "all"', members="ab")
    for hour in range((END - START_MS) // HOUR):
        leader.go_on(HOUR - 1) if hour % 100 else leader.sleep(HOUR - 1)
    assert leader.started == by_hand("30 2 * * *", zone)
    one, other = leader.halves
    assert one.engine.state_hash() == other.engine.state_hash()


@pytest.mark.parametrize(("catch_up", "runs", "missed"), [("none", 0, 7), ("last", 1, 6), ("all", 7, 0)])
def test_after_a_week_of_downtime(catch_up: str, runs: int, missed: int) -> None:
    leader = Leaders(f'cron = "@daily"\ncatch_up = "{catch_up}"')
    leader.sleep(7 * DAY + HOUR)
    assert leader.started == [START_MS + at * DAY for at in range(8 - runs, 8)]
    assert sum(entry.missed for entry in leader.past()) == missed
    assert leader.past()[-1].why == (MISSED if not runs else "")
    leader.sleep(HOUR)
    assert len(leader.started) == runs, "it is caught up with once"
    leader.go_on(DAY - 2 * HOUR)
    assert len(leader.started) == runs + 1


def test_leader_change_misses_no_firings() -> None:
    leader = Leaders('every = "1m"')
    for _ in range(10):
        leader.go_on(50_000)
        leader.sleep(20_000)
    expected = list(
        takewhile(lambda timestamp: timestamp <= leader.wall(), scheduled_times(_declared('every = "1m"'), START_MS))
    )
    assert leader.started == expected


def _declared(schedule: str) -> Any:
    return compile_text(FLOW + schedule, base=Path("/")).schedules[0]


def test_backward_clock_jump_does_not_repeat_firings() -> None:
    leader = Leaders('every = "1h"')
    for _ in range(5):
        leader.go_on(HOUR)
    leader.set -= 3 * HOUR
    for _ in range(6):
        leader.go_on(HOUR)
    assert leader.started == [START_MS + hour * HOUR for hour in range(1, 9)]
    leader.set += 10 * HOUR + 30 * MINUTE  # the skipped times are missed
    leader.go_on(0)
    assert leader.past()[-1].why == MISSED
    leader.go_on(30 * MINUTE)
    assert leader.started[-1] == START_MS + 19 * HOUR


def test_run_receives_its_scheduled_date() -> None:
    schedule = 'cron = "30 0 * * *"\ntz = "Europe/Amsterdam"\nparams = { day = "${ schedule.date }" }'
    leader = Leaders(schedule)
    leader.go_on(DAY - HOUR + 30 * MINUTE)
    half = leader.half
    view = RunReader(half.view, half.values, half.paths).run_view("report@2027-01-01T23:30:00Z")
    assert (view.outputs, view.schedule) == ({"day": "2027-01-02"}, "report")
    assert view.scheduled_for == START_MS + DAY - 30 * MINUTE


def test_invalid_params_are_reported_without_blocking_schedule() -> None:
    leader = Leaders('every = "1h"\nparams = { day = "${ schedule.date if schedule.name == \'x\' else [][0] }" }')
    leader.go_on(HOUR)
    leader.go_on(HOUR)
    assert leader.started == []
    assert [entry.moment for entry in leader.past()] == [START_MS + HOUR, START_MS + 2 * HOUR]
    assert leader.past()[0].why.startswith("not started: ")


def test_rejected_params_are_reported_on_one_line() -> None:
    leader = Leaders('every = "1h"\nparams = { day = "${ schedule.name }" }')
    leader.go_on(HOUR)
    assert "invalid params: - `day`" in leader.past()[0].why


def test_interrupted_scheduled_run_resumes_automatically() -> None:
    """The run is unattended, and blocks the next one."""
    leader = Leaders('every = "1h"', nodes='[nodes.a]\nrun = "true"')
    leader.go_on(HOUR)
    (run,) = leader.half.engine.state.live_runs()
    leader.apply(PauseRun(run.no, INTERRUPTED, **leader.half.time.stamp()))
    leader.sleep(1000)
    assert not run.paused
    leader.apply(PauseRun(run.no, MANUAL, **leader.half.time.stamp()))
    leader.sleep(1000)
    assert run.paused == MANUAL


def test_disabled_scheduler_starts_no_runs() -> None:
    leader = Leaders('every = "1h"')
    leader.half.scheduler.is_enabled = False
    leader.go_on(HOUR)
    assert leader.started == []
    leader.half.scheduler.enable()
    leader.poll_half()
    assert leader.started == [START_MS + HOUR]


def test_jitter_preserves_scheduled_time() -> None:
    leader = Leaders('every = "1d"\njitter = "6h"')
    for _ in range(60 * 60):
        leader.go_on(MINUTE)
    assert leader.started == [START_MS + DAY, START_MS + 2 * DAY]
    runs = leader.half.view.runs()
    delays = [run.started_wall - run.scheduled_time for run in runs]
    assert max(delays) > HOUR


def test_several_members_start_each_run_once() -> None:
    """The leader crashes just as a run is due, and its successor takes over."""
    world = World("abc", lambda assignment: (30.0, b"null"))
    text = FLOW.replace(VALUE, '[nodes.a]\nrun = "true"') + 'every = "1m"\noverlap = "skip"'
    compiled = compile_text(text, base=Path("/"))
    world.request(RegisterPlan(encode(compiled.plan)))
    world.request(SetSchedules(plan_hash(compiled.plan), "/", tuple(map(encode_schedule, compiled.schedules))))
    started = world.wall()
    crashing = world.leader
    assert crashing is not None
    world.after(60 - (started // 1000) % 60, lambda: world.crash(crashing))
    world.after(260, lambda: None)
    end = world.now + 250
    world.run_until(lambda: world.now >= end)
    leader = world.leader
    (schedule,) = leader.half.engine.state.schedules.values()
    timestamps = [entry.moment for entry in schedule.past]
    assert timestamps == list(range(timestamps[0], timestamps[0] + len(timestamps) * MINUTE, MINUTE))
    assert len(timestamps) >= 4
    assert {entry.why for entry in schedule.past} <= {"", SKIPPED}
    ids = [run.id for run in leader.half.view.runs()]
    assert len(ids) == len(set(ids)) == len([entry for entry in schedule.past if entry.run_id])


def test_schedule_name_and_params_are_encoded(tmp_path: Path) -> None:
    schedule = _declared('name = "x"\nevery = "1h"\nparams = { day = 2026-03-01 }')
    assert schedule.name == "report:x"
    assert msgspec.json.decode(encode_schedule(schedule))["params"][1][0] == ["const", "day"]


def test_the_schedules_of_a_release_fire_once_it_is_promoted() -> None:
    leader = Leaders('every = "1m"')
    stamp = leader.half.time.stamp
    (schedule,) = leader.half.engine.state.schedules.values()
    leader.apply(RemoveSchedules((schedule.name,), **stamp()))
    leader.apply(RegisterRelease("shop", "A", (ReleaseFlow(schedule.plan, (schedule.rule,)),), **stamp()))
    leader.apply(RegisterRelease("shop", "B", (ReleaseFlow(schedule.plan),), **stamp()))
    leader.apply(RegisterMember("a", 1, ((slot_kind("shop", "A", is_function=False), 1),), **stamp()))
    leader.poll_half()
    assert not leader.half.engine.state.schedules
    leader.go_on(VACANCY_MS)
    leader.go_on(MINUTE)
    assert len(leader.started) == 1
