"""The reports of a `late` hook about runs and scheduled times, under the leader's real scheduler and timers."""

from __future__ import annotations

import pytest

from graft.engine import suspects
from graft.engine.batches import BATCH_SIZE
from graft.engine.commands import CancelRun, PauseRun, PauseSchedule, RetryRun, StartRun
from graft.engine.driver.state.hooks import lookup_of
from graft.engine.records import NONE
from graft.engine.registries.schedules import UNDECLARED
from graft.plan.deployment import scheduled_run_id
from graft.service.queries.history import RunReader
from tests.calendars.test_moments import DAY, HOUR, MINUTE, START_MS
from tests.engine.driver.test_scheduler import VALUE, Leaders

HOOK = '[on.late]\nafter = "2h"\nrun = "true"\n'
ENDLESS = '[nodes.a]\nwait = "approval"\n'
DAY_1 = scheduled_run_id("report", START_MS + DAY)
DAY_2 = scheduled_run_id("report", START_MS + 2 * DAY)


class Pipeline(Leaders):
    def __init__(self, nodes=ENDLESS, schedule='cron = "@yearly"'):
        super().__init__(schedule, nodes + HOOK, members="ab")

    def submit(self, command, *args, **options):
        self.apply(command(*args, **options, **self.half.time.stamp()))

    def start(self, id, **options):
        self.submit(StartRun, id, self.half.engine.state.schedules["report"].plan, b"{}", **options)

    def alerts(self):
        """Return the `run.late` of each hook. None of them finishes, since there is no worker."""
        half = self.half
        hooks = [run for run in half.engine.state.live_runs() if run.caller]
        return [lookup_of(half.values, half.values.paths, (run.no, 0, 0))("run")["late"] for run in hooks]

    def messages(self):
        return [alert["message"] for alert in self.alerts()]

    def inbox(self):
        items = RunReader(self.half.view, self.half.values, self.half.values.paths).inbox()
        return [item.run_id for item in items if item.kind == "late"]


def test_a_run_is_reported_once_and_stays_in_the_inbox_until_it_ends():
    flow = Pipeline()
    flow.start("r")
    flow.go_on(2 * HOUR - 1)
    assert (flow.alerts(), flow.inbox()) == ([], [])
    flow.go_on(1)
    assert (flow.messages(), flow.inbox()) == (["r: still running"], ["r"])
    flow.submit(CancelRun, 1, NONE, NONE)
    assert flow.inbox() == []
    flow.submit(RetryRun, 1, NONE, NONE)
    flow.go_on(DAY)
    assert flow.messages() == ["r: still running"]


def test_a_retry_keeps_the_deadline_and_pauses_and_downtime_count():
    flow = Pipeline()
    flow.start("r")
    flow.submit(CancelRun, 1, NONE, NONE)
    flow.go_on(HOUR)
    flow.submit(RetryRun, 1, NONE, NONE)
    flow.submit(PauseRun, 1, "person")
    flow.sleep(HOUR)
    assert flow.messages() == ["r: still paused"]


def test_the_clock_starts_after_a_delay_and_never_for_a_backfill():
    flow = Pipeline()
    flow.start("delayed", delay_ms=DAY)
    flow.start("backfill", schedule="report", scheduled_time=START_MS - DAY, backfill=1)
    flow.go_on(DAY + HOUR)
    assert flow.alerts() == []
    flow.go_on(HOUR)
    assert flow.messages() == ["delayed: still running"]


def test_a_backlog_alerts_once_per_period_with_a_count():
    flow = Pipeline()
    for number in range(BATCH_SIZE + 2):
        flow.start(f"r{number}")
    flow.go_on(MINUTE)
    flow.start("straggler")
    flow.go_on(2 * HOUR - MINUTE)
    flow.go_on(HOUR)
    [alert] = flow.alerts()
    assert (alert["count"], alert["first"]) == (BATCH_SIZE + 2, ["r0", "r1", "r2", "r3", "r4"])
    assert alert["message"].endswith(f"r4: still running\nand {BATCH_SIZE - 3} more")
    flow.sleep(HOUR)
    assert flow.messages()[1:] == ["straggler: still running"]


@pytest.mark.parametrize(
    ("catch_up", "last_lines"),
    [("none", [f"{DAY_2}: missed: no scheduler was running"]), ("last", [])],
)
def test_times_that_were_missed_are_reported_at_their_deadlines(catch_up, last_lines):
    flow = Pipeline(VALUE, f'cron = "@daily"\ncatch_up = "{catch_up}"')
    flow.sleep(2 * DAY + HOUR)
    assert flow.messages() == [f"{DAY_1}: missed: no scheduler was running"]
    flow.go_on(2 * HOUR)
    assert flow.messages()[1:] == last_lines


def test_a_missed_time_that_is_backfilled_in_time_is_not_late():
    flow = Pipeline(VALUE, 'cron = "@daily"')
    flow.sleep(DAY + HOUR)
    flow.start(DAY_1, schedule="report", scheduled_time=START_MS + DAY, backfill=1)
    flow.go_on(2 * HOUR)
    assert flow.alerts() == []


def test_a_time_that_overlap_skips_is_not_late():
    flow = Pipeline(schedule='cron = "@daily"')
    for _ in range(3 * 24):
        flow.go_on(HOUR)
    assert flow.messages() == [f"{DAY_1}: still running"]


def test_a_time_with_invalid_params_is_reported_with_the_reason():
    flow = Pipeline(VALUE, 'cron = "@daily"\nparams = { day = "${ [schedule.date][len(str(schedule.date))] }" }')
    flow.go_on(DAY)
    flow.go_on(2 * HOUR)
    [message] = flow.messages()
    assert message.startswith(f"{DAY_1}: not started: ")


@pytest.mark.parametrize(("note", "is_late"), [("by ann", False), (UNDECLARED, True), (suspects.PAUSED, True)])
def test_only_a_deliberate_pause_silences_a_schedule(note, is_late):
    flow = Pipeline(VALUE, 'cron = "@daily"')
    flow.submit(PauseSchedule, "report", True, note)
    for _ in range(2 * 24 + 2):
        flow.go_on(HOUR)
    assert [alert["first"] for alert in flow.alerts()] == [[DAY_1], [DAY_2]] * is_late
    assert all("not started: paused" in message for message in flow.messages())
    assert flow.past() == ()
