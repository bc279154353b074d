"""Schedules: each scheduled time fires once, subject to the overlap policy."""

from __future__ import annotations

from typing import Any

import pytest
from attrs import evolve

from graft.engine.commands import (
    DropPlans,
    FireSchedule,
    PauseSchedule,
    RegisterPlan,
    RemoveRuns,
    RemoveSchedules,
    SetClockOffset,
    SetSchedules,
    StartRun,
)
from graft.engine.records import NONE, ScheduleFiring
from graft.engine.registries.schedules import (
    ALREADY_FIRED,
    CHANGED,
    FULL,
    MAX_PAST,
    MAX_WAITING,
    PAUSED,
    SKIPPED,
    UNKNOWN_SCHEDULE,
)
from graft.engine.replay_rules import STRICT_RULES
from graft.plan import Concurrency, encode
from graft.plan.deployment import LATE_MS, DeclaredSchedule, encode_schedule, scheduled_run_id
from graft.plan.pools import NO_LIMIT
from tests.engine.test_coalescing import alone
from tests.support.engines import EngineHarness, flow, task

PLAN = flow(task("a"))


def schedule(driven: EngineHarness, plan: Any = PLAN, **options: Any) -> int:
    """Declare a schedule and return a scheduled time just after it."""
    assert driven.schedule(plan, DeclaredSchedule("flow", "@daily", **options)).refused is None
    return driven.engine.state.schedules["flow"].last_time + 1000


def statuses(driven: EngineHarness) -> list[str]:
    return [run.status for run in driven.engine.state.live_runs()]


def past(driven: EngineHarness) -> ScheduleFiring:
    driven.reload()  # it survives a restart
    return driven.engine.state.schedules["flow"].past[-1]


def test_scheduled_time_fires_once(driven: EngineHarness) -> None:
    scheduled_time = schedule(driven)
    assert driven.fire("flow", scheduled_time).refused is None
    (run,) = driven.engine.state.live_runs()
    assert (run.id, run.schedule, run.scheduled_time) == (
        scheduled_run_id("flow", scheduled_time),
        "flow",
        scheduled_time,
    )
    assert driven.fire("flow", scheduled_time).refused == ALREADY_FIRED
    assert past(driven) == ScheduleFiring(scheduled_time, run.id)
    driven.settle(driven.key("a"))
    driven.apply(RemoveRuns(((run.no, 1),), **driven.stamp()))
    driven.reload()
    assert driven.fire("flow", scheduled_time).refused == ALREADY_FIRED, "also when its run was removed"
    assert driven.fire("flow", scheduled_time - 1).refused == ALREADY_FIRED


def test_overlapping_run_is_skipped(driven: EngineHarness) -> None:
    scheduled_time = schedule(driven)
    driven.fire("flow", scheduled_time)
    driven.fire("flow", scheduled_time + 1000)
    assert statuses(driven) == ["running"]
    assert past(driven) == ScheduleFiring(scheduled_time + 1000, "", SKIPPED)
    driven.settle(driven.key("a"))
    driven.fire("flow", scheduled_time + 2000)
    assert statuses(driven) == ["running"]


@pytest.mark.parametrize("options", [{"overlap": "queue"}, {}])
def test_queued_runs_start_in_order(driven: EngineHarness, options: dict[str, Any]) -> None:
    """Catch-up runs are queued regardless of `overlap`."""
    scheduled_time = schedule(driven, **options)
    for at in range(3):
        driven.fire("flow", scheduled_time + at * 1000, is_backfill=not options)
    assert statuses(driven) == ["running", "queued", "queued"]
    driven.reload()
    started = []
    while statuses(driven):
        (key,) = driven.attempts
        started.append(key[0])
        driven.settle(key)
    assert started == [1, 2, 3]


def limited(policy: Concurrency) -> Any:
    return evolve(PLAN, blocks=(evolve(PLAN.root, concurrency=policy),))


def backfill(driven: EngineHarness, at: int, **options: Any) -> str | None:
    plan = driven.engine.state.schedules["flow"].plan
    options |= {"schedule": "flow", "scheduled_time": at, **driven.stamp()}
    return driven.apply(StartRun(scheduled_run_id("flow", at), plan, b"{}", **options)).refused


@pytest.mark.parametrize("way", ["catch_up", "durable backfill", "graft backfill"])
@pytest.mark.parametrize("options", [{"when_full": "reject"}, {"max_queue": 0}])
def test_scheduled_runs_wait_for_a_rate_that_rejects_others(driven: EngineHarness, way: str, options: Any) -> None:
    plan = limited(Concurrency(limit=NO_LIMIT, rate=(1, 1000), **options))
    first = schedule(driven, plan)
    for at in range(first, first + 3000, 1000):
        if way == "catch_up":
            driven.fire("flow", at, is_backfill=True)
        else:
            assert backfill(driven, at, backfill=int(way == "durable backfill")) is None
    for run in (1, 2, 3):
        assert "rate of 1/s" in driven.start(plan).refused
        driven.settle(driven.key("a", run))
        assert statuses(driven) == ["queued"] * (3 - run)
        driven.reload()
        driven.timers(1000)


@pytest.mark.parametrize("options", [{"when_full": "reject"}, {"max_queue": 0}])
def test_scheduled_tasks_wait_for_a_rate_that_rejects_others(driven: EngineHarness, options: Any) -> None:
    plan = alone(task("a", concurrency=Concurrency(limit=NO_LIMIT, rate=(1, 1000), **options)))
    first = schedule(driven, plan)
    for at in range(first, first + 3000, 1000):
        driven.fire("flow", at, is_backfill=True)
    for run in (1, 2, 3):
        assert len(statuses(driven)) == 4 - run
        driven.start(plan, f"rejected-{run}")
        driven.settle(driven.key("a", run))
        driven.reload()
        driven.timers(1000)
    assert statuses(driven) == []


def test_a_full_limit_rejects_a_scheduled_run_despite_a_rate(driven: EngineHarness) -> None:
    plan = limited(Concurrency(limit=1, rate=(1, 1000), when_full="reject"))
    scheduled_time = schedule(driven, plan)
    driven.start(plan)
    driven.fire("flow", scheduled_time)
    assert statuses(driven) == ["running"]
    assert "run r has the key" in past(driven).why


def test_a_queued_backfill_waits_for_a_key_that_another_run_holds(driven: EngineHarness) -> None:
    plan = limited(Concurrency(limit=1, when_full="reject"))
    schedule(driven, plan)
    driven.start(plan)
    assert backfill(driven, 1000, backfill=1, key="another") is None
    assert backfill(driven, 2000, backfill=1) is None
    driven.settle(driven.key("a", 2))
    assert statuses(driven) == ["running", "queued"]
    driven.settle(driven.key("a", 1))
    assert statuses(driven) == ["running"]


def test_full_queue_defers_next_firing(driven: EngineHarness) -> None:
    scheduled_time = schedule(driven, overlap="queue")
    driven.check = False
    for at in range(MAX_WAITING + 1):
        assert driven.fire("flow", scheduled_time + at * 1000).refused is None
    after = scheduled_time + (MAX_WAITING + 1) * 1000
    assert driven.fire("flow", after).refused == FULL
    driven.settle(driven.key("a"))
    assert driven.fire("flow", after).refused is None


def test_cancel_running_replaces_previous_run(driven: EngineHarness) -> None:
    scheduled_time = schedule(driven, overlap="cancel_running")
    for at in range(3):
        driven.fire("flow", scheduled_time + at * 1000)
    assert statuses(driven) == ["cancelling", "queued"], "the second one never began"
    driven.settle(next(iter(driven.attempts)), "cancelled")
    assert statuses(driven) == ["running"]
    assert driven.engine.state.live_runs()[0].scheduled_time == scheduled_time + 2000


def trigger(driven: EngineHarness, run_id: str) -> str | None:
    plan = driven.engine.state.schedules["flow"].plan
    return driven.apply(StartRun(run_id, plan, b"{}", schedule="flow", scheduled_time=5, **driven.stamp())).refused


@pytest.mark.parametrize("overlap", ["skip", "cancel_running"])
def test_trigger_is_refused_while_a_run_is_active(driven: EngineHarness, overlap: str) -> None:
    driven.fire("flow", schedule(driven, overlap=overlap))
    assert "is still active" in trigger(driven, "extra")
    assert statuses(driven) == ["running"]
    driven.settle(driven.key("a"))
    assert trigger(driven, "extra") is None
    assert "extra is still active" in trigger(driven, "another")


def test_triggered_run_waits_in_a_queue(driven: EngineHarness) -> None:
    driven.fire("flow", schedule(driven, overlap="queue"))
    assert trigger(driven, "extra") is None
    assert statuses(driven) == ["running", "queued"]
    driven.settle(driven.key("a"))
    assert statuses(driven) == ["running"]


def test_scheduled_times_wait_for_a_triggered_run(driven: EngineHarness) -> None:
    scheduled_time = schedule(driven)
    trigger(driven, "extra")
    driven.reload()
    for at in range(2):
        driven.fire("flow", scheduled_time + at * 1000)
    assert statuses(driven) == ["running", "queued", "queued"]
    driven.settle(next(iter(driven.attempts)))
    driven.fire("flow", scheduled_time + 2000)
    assert past(driven).why == SKIPPED


def test_triggered_run_overlaps_in_an_older_log(driven: EngineHarness) -> None:
    driven.fire("flow", schedule(driven))
    driven.engine.state.meta.rules = STRICT_RULES - 1
    driven.check = False
    assert trigger(driven, "extra") is None
    assert statuses(driven) == ["running", "running"]


def test_schedule_key_is_acquired_before_flow_key(driven: EngineHarness) -> None:
    plan = flow(task("a"), concurrency=Concurrency())
    scheduled_time = schedule(driven, plan, overlap="queue")
    driven.start(plan, "by hand")
    driven.fire("flow", scheduled_time)
    driven.fire("flow", scheduled_time + 1000)
    assert statuses(driven) == ["running", "queued", "queued"]
    assert [run.waits_for for run in driven.engine.state.live_runs()[1:]] == ["flow", "schedule flow"]
    driven.pause(3)
    driven.reload()
    driven.unpause(3)
    for _ in range(3):
        (key,) = driven.attempts
        driven.settle(key)
    assert not statuses(driven)


def test_run_upgraded_while_queued_keeps_its_new_generation(driven: EngineHarness) -> None:
    plan = flow(task("a"), concurrency=Concurrency())
    scheduled_time = schedule(driven, plan, overlap="queue")
    driven.fire("flow", scheduled_time)
    driven.fire("flow", scheduled_time + 1000)
    driven.start(plan, "by hand")
    assert driven.upgrade(flow(task("a"), task("b"), concurrency=Concurrency()), run=2).refused is None
    driven.settle(driven.key("a"))
    assert statuses(driven) == ["queued", "running"]
    assert driven.last_events[2, 0, NONE][2] == driven.engine.state.runs[2].generation == 2


def test_reject_policy_applies_after_schedule_key_is_acquired(driven: EngineHarness) -> None:
    plan = flow(task("a"), concurrency=Concurrency(when_full="reject"))
    scheduled_time = schedule(driven, plan, overlap="queue")
    driven.fire("flow", scheduled_time)
    driven.fire("flow", scheduled_time + 1000)
    assert statuses(driven) == ["running", "queued"]
    driven.settle(driven.key("a"))
    assert statuses(driven) == ["running"], "the key was free again"
    driven.settle(next(iter(driven.attempts)))
    driven.start(plan, "by hand")
    driven.fire("flow", scheduled_time + 2000)
    assert "nothing may wait" in past(driven).why


def test_retried_run_needs_schedule_key(driven: EngineHarness) -> None:
    scheduled_time = schedule(driven)
    driven.fire("flow", scheduled_time)
    driven.settle(driven.key("a"), "failed")
    driven.fire("flow", scheduled_time + 1000)
    refused = driven.retry(1).refused
    assert refused is not None
    assert "has the key `schedule flow`" in refused
    driven.settle((2, 0, 0))
    assert driven.retry(1).refused is None
    driven.fire("flow", scheduled_time + 2000)
    assert past(driven).why == SKIPPED


def test_firing_adopts_manually_started_run(driven: EngineHarness) -> None:
    scheduled_time = schedule(driven)
    driven.start(PLAN, scheduled_run_id("flow", scheduled_time))
    driven.fire("flow", scheduled_time)
    assert past(driven) == ScheduleFiring(scheduled_time, scheduled_run_id("flow", scheduled_time))
    assert len(statuses(driven)) == 1


def test_missed_times_are_recorded_without_starting_runs(driven: EngineHarness) -> None:
    scheduled_time = schedule(driven)
    hash = driven.engine.state.schedules["flow"].plan
    driven.apply(FireSchedule("flow", scheduled_time, hash, missed=7, reason="missed", **driven.stamp()))
    assert past(driven) == ScheduleFiring(scheduled_time, "", "missed", 7)
    assert not statuses(driven)
    for at in range(1, 2 * MAX_PAST):
        driven.apply(FireSchedule("flow", scheduled_time + at, hash, reason="missed", **driven.stamp()))
    assert len(driven.engine.state.schedules["flow"].past) == MAX_PAST


def test_schedule_can_be_paused_and_resumed(driven: EngineHarness) -> None:
    scheduled_time = schedule(driven)
    driven.apply(PauseSchedule("flow", True, "by ann", **driven.stamp()))
    assert driven.fire("flow", scheduled_time).refused == PAUSED
    driven.timers(5000)
    driven.apply(PauseSchedule("flow", False, **driven.stamp()))
    assert driven.fire("flow", scheduled_time).refused == ALREADY_FIRED, (
        "what passed in the pause is not caught up with"
    )
    assert driven.fire("flow", driven.wall + 1).refused is None
    assert driven.apply(PauseSchedule("other", True, **driven.stamp())).refused == UNKNOWN_SCHEDULE


def test_schedule_resets_only_when_changed(driven: EngineHarness) -> None:
    scheduled_time = schedule(driven)
    driven.timers(5000)
    assert schedule(driven) == scheduled_time
    assert schedule(driven, catch_up="all") == scheduled_time, "the times that are due still fire"
    driven.timers(LATE_MS)
    schedule(driven)
    assert schedule(driven, catch_up="all") == scheduled_time + 5000, "those that were missed do not"
    driven.apply(SetClockOffset(-3000, **driven.stamp()))
    assert schedule(driven, catch_up="last") == scheduled_time + 5000, "a clock that was set back brings nothing back"
    schedule(driven, paused=True)
    schedule(driven)
    assert driven.engine.state.schedules["flow"].paused, "only a person resumes it"


def test_declaring_schedules_replaces_previous_ones(driven: EngineHarness) -> None:
    names = ("flow", "flow:weekend")
    driven.schedule(PLAN, *(DeclaredSchedule(name, "@daily") for name in names))
    driven.schedule(flow(task("b")), DeclaredSchedule("flow:other", "@daily"))
    assert driven.engine.state.schedules.keys() == {"flow:other"}
    for wrong in ([DeclaredSchedule("shop", "@daily")], [DeclaredSchedule("flow", "@daily")] * 2):
        assert "cannot have the schedule" in str(driven.schedule(PLAN, *wrong).refused)
    driven.apply(RemoveSchedules(("flow:other", "flow"), **driven.stamp()))
    assert not driven.engine.state.schedules
    driven.reload()
    assert not driven.engine.state.schedules


def test_the_plan_of_a_schedule_is_not_dropped(driven: EngineHarness) -> None:
    scheduled_time = schedule(driven)
    used = driven.engine.state.schedules["flow"].plan
    unused = driven.apply(RegisterPlan(encode(flow(task("b"))), **driven.stamp())).result
    driven.apply(DropPlans((used, unused), 1, **driven.stamp()))
    driven.reload()
    assert [key for table, key in driven.stored if table == "plans"] == [bytes.fromhex(used)]
    assert driven.fire("flow", scheduled_time).refused is None
    rules = (encode_schedule(DeclaredSchedule("flow", "@daily")),)
    assert driven.apply(SetSchedules(unused, "", rules, **driven.stamp())).refused == "its plan is not registered"
    assert driven.apply(FireSchedule("flow", scheduled_time + 1, unused, **driven.stamp())).refused == CHANGED


def test_cancelling_queued_run_admits_next(driven: EngineHarness) -> None:
    scheduled_time = schedule(driven, overlap="queue")
    for at in range(3):
        driven.fire("flow", scheduled_time + at * 1000)
    driven.cancel(2, NONE)
    driven.cancel(1, NONE)
    driven.settle(next(iter(driven.attempts)), "cancelled")
    assert [(run.no, run.status) for run in driven.engine.state.live_runs()] == [(3, "running")]
