"""Many dynamic schedules under the real scheduler, in virtual time, with lost proposals and changes of leader."""

from collections import Counter

import pytest

from graft.calendars import starts_at
from graft.engine.commands import (
    FireSchedule,
    PutSchedule,
    RegisterRelease,
    RemoveSchedules,
)
from graft.engine.driver import scheduler
from graft.engine.driver.orders import ProposeCommand
from graft.engine.records import ReleaseFlow
from graft.engine.registries import schedules
from graft.plan.deployment import DeclaredSchedule, encode_schedule
from graft.sim.rng import SplitMix
from tests.calendars.test_moments import DAY, HOUR, MINUTE, START_MS
from tests.engine.driver.test_scheduler import Leaders
from tests.support.matrices import release_except


class Customers(Leaders):
    """An app whose leader needs `cost_ms` for each firing. A proposal is lost if `is_lost` says so."""

    def __init__(self, members="a"):
        self.fired = Counter()
        self.reasons = Counter()
        self.cost_ms = 0
        self.is_lost = lambda: False
        super().__init__('cron = "@yearly"', members=members)
        self.apply(self.half.registration())
        self.plan = self.state.schedules["report"].plan
        self.release("v1")

    @property
    def state(self):
        return self.half.engine.state

    def apply(self, command):
        index = next(self._indexes)
        applied, *_ = [half.apply(index, command) for half in self.halves]
        if isinstance(command, FireSchedule) and applied.refused is None:
            self.passed += self.cost_ms
            firing = self.state.schedules[command.schedule].past[-1]
            self.fired[command.schedule, firing.moment] += bool(firing.run_id)
            self.reasons[firing.why] += 1
        for half in self.halves:
            half.view.stage(half.drain())
        self.carry_out(self.half.dispatch([applied]))
        return applied

    def carry_out(self, orders):
        for order in orders:
            if isinstance(order, ProposeCommand) and isinstance(order.command, FireSchedule) and self.is_lost():
                order.on_applied(None)
            else:
                super().carry_out([order])

    def release(self, name, *, has_flow=True):
        flows = (ReleaseFlow(self.plan),) if has_flow else ()
        assert self.apply(RegisterRelease("shop", name, flows, **self.half.time.stamp())).refused is None

    def put(self, number, **keys):
        name = f"report:{number}"
        old = self.state.schedules.get(name)
        rule = encode_schedule(DeclaredSchedule(name, **{"overlap": "queue", "cron": "@daily", **keys}))
        return self.apply(PutSchedule("report", rule, old.rule if old else b"", **self.half.time.stamp())).refused

    def work(self, milliseconds):
        """Let the leader poll at its deadlines."""
        end = self.passed + milliseconds
        while self.passed < end:
            self.carry_out(self.half.poll())
            if not self.half.scheduler.has_more:
                self.passed = max(self.passed + 1, int(min(end, self.half.scheduler.next_deadline * 1000)))

    def fail_over(self, outage_ms):
        self.half.end_term()
        self.passed += outage_ms
        self.halves.rotate()
        self.half.start_term()


@pytest.mark.parametrize("outage_ms", [5000, HOUR])
@pytest.mark.parametrize("count", release_except([150, 10_000], in_ci=[0]))
def test_a_burst_that_takes_minutes_fires_once_across_a_change_of_leader(count, outage_ms):
    leader = Customers("ab")
    for number in range(count):
        leader.put(number)
    leader.cost_ms = 5 * MINUTE // count
    leader.passed = DAY - MINUTE
    leader.work(3 * MINUTE)
    assert 0 < len(leader.fired) < count
    leader.fail_over(outage_ms)
    leader.work(10 * MINUTE)
    assert leader.fired == {(f"report:{number}", START_MS + DAY): 1 for number in range(count)}


def test_a_time_that_falls_due_without_a_leader_is_still_missed():
    leader = Customers("ab")
    leader.put("frequent", cron="", every_ms=10_000)
    leader.put("daily")
    leader.passed = DAY - 2 * MINUTE
    leader.work(MINUTE)
    leader.fail_over(HOUR)
    leader.work(MINUTE)
    assert [firing.why for firing in leader.state.schedules["report:daily"].past] == [scheduler.MISSED]


@pytest.mark.parametrize("seed", release_except(range(20), in_ci=[0, 1]))
def test_changes_releases_and_failovers_neither_repeat_nor_lose_a_time(seed):
    rng = SplitMix(seed)
    leader = Customers("ab")
    leader.is_lost = lambda: rng.chance(100)
    for number in range(6):
        leader.put(number, cron="", every_ms=20_000)
    for step in range(40):
        leader.work(rng.below(6000))
        match rng.below(4):
            case 0:
                leader.fail_over(rng.below(8000))
            case 1:
                leader.release(f"r{step}", has_flow=False)
                leader.work(rng.below(3000))
                leader.release(f"s{step}")
            case _:
                day = ("dict", (("const", "day"), ("const", f"20{step:02}-01-01")))
                timing = {"every_ms": (10_000, 20_000)[rng.below(2)], "jitter_ms": rng.below(5000)}
                assert leader.put(rng.below(6), cron="", params=day, **timing) is None
    times = range(START_MS + 20_000, leader.wall(), 20_000)
    leader.is_lost = lambda: False
    leader.work(10_000)
    assert set(leader.fired.values()) == {1}
    assert leader.fired.keys() >= {(f"report:{number}", time) for number in range(6) for time in times}
    one, other = leader.halves
    assert one.engine.state_hash() == other.engine.state_hash()


@pytest.mark.parametrize("is_declared", [False, True])
@pytest.mark.parametrize(
    ("edits", "hours"),
    [
        (["0 6,18 * * *"], [6, 18]),
        (["0 18 * * *"], [18]),
        (["0 6,7,8,18 * * *"], [6, 18]),
        (["0 5,6,7 * * *", "0 5,6,7,18 * * *"], [6, 18]),
    ],
)
def test_an_edit_keeps_a_due_time_that_the_new_timing_includes_and_adds_no_past_one(is_declared, edits, hours):
    def edit(cron, jitter_ms):
        if not is_declared:
            return leader.put("a", cron=cron, jitter_ms=jitter_ms, overlap="cancel_running")
        rule = DeclaredSchedule("report:a", cron, jitter_ms=jitter_ms, overlap="cancel_running")
        flows = (ReleaseFlow(leader.plan, (encode_schedule(rule),)),)
        return leader.apply(RegisterRelease("shop", f"r{leader.passed}", flows, **leader.half.time.stamp())).refused

    leader = Customers()
    six = START_MS + 6 * HOUR
    # With this jitter, the run for 06:00 starts between 09:00 and 17:00.
    delays = (DeclaredSchedule("report:a", jitter_ms=jitter) for jitter in range(11 * HOUR, 0, -MINUTE))
    jitter_ms = next(rule.jitter_ms for rule in delays if starts_at(rule, six) > six + 3 * HOUR)
    assert edit("0 6 * * *", jitter_ms) is None
    leader.work(8 * HOUR + MINUTE)
    for cron in edits:
        assert edit(cron, 0) is None
        leader.work(MINUTE)
    leader.work(12 * HOUR)
    assert leader.fired == {("report:a", START_MS + hour * HOUR): 1 for hour in hours}


@pytest.mark.parametrize(("catch_up", "runs"), [("none", 0), ("all", 1)])
def test_a_time_while_a_release_lacks_the_flow(catch_up, runs):
    leader = Customers()
    leader.put(1, catch_up=catch_up)
    leader.release("v2", has_flow=False)
    leader.passed = DAY - MINUTE
    leader.work(5 * MINUTE)
    assert leader.reasons[scheduler.NOT_DEPLOYED] == 1 - runs
    leader.release("v3")
    leader.work(MINUTE)
    assert leader.fired.total() == runs


def test_a_change_and_an_idle_poll_look_at_no_other_schedule(monkeypatch):
    leader = Customers()
    for number in range(300):
        leader.put(number)
    leader.work(MINUTE)
    calls = []
    next_start = scheduler.next_start
    monkeypatch.setattr(scheduler, "next_start", lambda *args: calls.append(args) or next_start(*args))
    leader.put(7, cron="@hourly")
    leader.work(10 * MINUTE)
    assert len(calls) == 1


def test_the_heap_forgets_removed_schedules():
    leader = Customers()
    for number in range(50):
        leader.put(number)
        leader.work(1000)
        leader.apply(RemoveSchedules((f"report:{number}",), **leader.half.time.stamp()))
    assert len(leader.half.scheduler._heap) <= 2


def test_the_limit_leaves_existing_schedules_changeable(monkeypatch):
    monkeypatch.setattr(schedules, "MAX_SCHEDULES", 2)
    leader = Customers()
    assert [leader.put(number) for number in range(3)] == [None, None, schedules.TOO_MANY]
    assert leader.put(1, cron="@hourly") is None
