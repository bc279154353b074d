"""Runs of an app that wait on disk: which leave memory, what must not change for them, and the order of return."""

from collections import Counter

import pytest
from attrs import evolve

from graft.engine import StartAttempt, batches
from graft.engine.backlog import moves, policy, rows
from graft.engine.commands import (
    RULES,
    CallPeer,
    FirstSignal,
    ForceFailover,
    PeerStart,
    RegisterMember,
    RegisterPlan,
    RegisterRelease,
    RemoveRuns,
    SetClockOffset,
    SetQuota,
    ShelveRuns,
    StartRun,
    WakeRuns,
)
from graft.engine.engine import TICK_MS, TOO_MANY_RUNS
from graft.engine.records import PeerRun, ReleaseFlow
from graft.engine.registries import aliases
from graft.engine.scheduler.fair_queue import AGING_INTERVAL
from graft.namespaces import namespace_of
from graft.plan import Concurrency, DeclaredPool, Node, Retry, encode
from graft.plan.actions import PeerAction, SleepAction, UntilAction, WaitAction
from graft.plan.apps import app_base, slot_kind
from graft.plan.calls import encode_activation, is_function
from graft.statuses import INTERNAL
from tests.simulators.engine import invariants
from tests.simulators.engine.apps.scripts import Stage, activate, as_async
from tests.simulators.engine.harness import StoredRows
from tests.support.engines import EngineHarness, flow, task
from tests.support.operation_counts import assert_bounded, count_operations

WINDOW = 4
HOUR = 3_600_000
BASE = app_base("shop", "A")
JOB = flow(task("work"))
ASYNC = flow(as_async(JOB).root.nodes[-1])
SIGNAL = flow(Node("ask", WaitAction("signal", signal="go")))
SLEEP = flow(Node("nap", SleepAction(("const", HOUR))))
KEYED = flow(task("work"), concurrency=Concurrency(max_queue=None))
POOLED = task("pooled", uses=(("db", 1),))
POOL = (DeclaredPool("db", 1),)


class Shop(EngineHarness):
    """An app with one flow. `lead` plays the leader, and `work` its workers."""

    def __init__(self, plan=JOB, *, window=WINDOW, slots=0, script=()):
        super().__init__(check=False)
        self.window = window
        self.script = script
        self.scripts = {}
        self.started = []  # the run of each attempt of a task
        self.policy = None
        self.register()
        self.plan = self.add_plan(plan)
        self.connect(slots)

    @property
    def state(self):
        return self.engine.state

    def add_plan(self, plan):
        return self.apply(RegisterPlan(encode(plan), **self.stamp())).result

    def connect(self, slots, release="A"):
        self.apply(RegisterRelease("shop", release, (ReleaseFlow(self.plan),), **self.stamp()))
        kinds = tuple((slot_kind("shop", release, is_function=kind), slots) for kind in (False, True) if slots)
        ((member, incarnation),) = self.incarnations.items()
        self.apply(RegisterMember(member, incarnation, self.slots + kinds, rules=RULES, **self.stamp()))

    def apply(self, command):
        applied = super().apply(command)
        starts = [effect.key for effect in applied.effects if isinstance(effect, StartAttempt)]
        self.started += [key[0] for key in starts if not self.is_function(key)]
        return applied

    def is_function(self, key):
        return is_function(self.state.node_of(self.state.steps[key]))

    def try_start(self, plan=None, **options):
        plan = self.plan if plan is None else self.add_plan(plan)
        return self.apply(StartRun(f"r{self.state.meta.next_run}", plan, b"{}", BASE, **options, **self.stamp()))

    def fill(self, count, plan=None, **options):
        runs = [self.try_start(plan, **options).result for _ in range(count)]
        self.lead()
        return runs

    def lead(self):
        if self.policy is None or self.policy.state is not self.state:
            self.policy = policy.Policy(self.state, self.window)
        for _ in range(100):
            commands = self.policy.commands(**self.stamp())
            if not (commands or self.state.shelf.touched):
                return
            for command in commands:
                self.apply(command)
        pytest.fail(f"the leader does not come to rest: {commands}")

    def finish(self, key):
        if not self.is_function(key):
            self.settle(key)
            return
        scope = self.state.scopes[key[:2]]
        script = tuple(Stage((node,), is_optional=False) for node in self.scripts.get(key[0], self.script))
        report = activate(script, self.state.journal_of(scope), scope.history.epoch, lambda _: True)
        self.settle(key, report.status, report.error, adds=encode_activation(report.activation))

    def work(self, until=lambda: False, stuck=()):
        self.lead()
        while not until() and (key := next((key for key in self.attempts if key not in stuck), None)):
            self.finish(key)
            self.lead()
        invariants.check(self.state)

    def decide_all(self, kind, **fields):
        for effect in list(self.decides):
            self.decide(effect, kind, **fields)

    def shelve(self, *runs):
        """Shelve runs and restart, so that only the store knows them."""
        self.apply(ShelveRuns(runs, **self.stamp()))
        invariants.check(self.state)
        self.reload()
        assert all(self.state.unfinished_run(run).shelved for run in runs)

    def sleep(self, milliseconds):
        self.timers(milliseconds)
        self.lead()

    def assert_on_disk(self, kind, total):
        self.lead()
        self.reload()
        invariants.check(self.state)
        assert len(self.state.runs) <= 2 * WINDOW + len(self.attempts)
        assert {lane.kind for lane in self.state.lanes.values()} == {kind}
        assert len(self.state.runs) + sum(lane.runs for lane in self.state.lanes.values()) == total

    def assert_drains(self, total, status="succeeded"):
        self.work()
        assert Counter(self.ended.values()) == {status: total}
        assert not self.state.lanes

    def call(self, run, peer, **fields):
        return self.apply(CallPeer(run, 0, 1, 1, peer=peer, **fields, **self.stamp()))


# What leaves memory


@pytest.mark.parametrize(
    ("plan", "slots", "kind"),
    [
        pytest.param(JOB, 0, "slot", id="worker"),
        pytest.param(JOB, 1, "slot", id="slot"),
        pytest.param(flow(POOLED, resources=POOL), 9, "slot", id="pool"),
        pytest.param(KEYED, 9, "key", id="key of the flow"),
        pytest.param(flow(task("work", concurrency=Concurrency())), 9, "key", id="key of a task"),
    ],
)
def test_a_backlog_waits_on_disk_and_returns_oldest_first(plan, slots, kind):
    shop = Shop(plan, slots=slots)
    runs = shop.fill(30)
    shop.assert_on_disk(kind, 30)
    shop.connect(1)
    shop.assert_drains(30)
    assert shop.started == runs


def test_runs_with_parallel_steps_wait_in_several_lanes():
    shop = Shop(flow(POOLED, task("plain"), resources=POOL))
    shop.fill(20)
    shop.assert_on_disk("slot", 20)
    assert len(shop.state.lanes) == 2
    shop.connect(2)
    shop.assert_drains(20)


@pytest.mark.parametrize("kind", ["timer", "delay", "retry"])
def test_timers_on_disk_fire_on_time(kind):
    retried = flow(task("work", retry=Retry(attempts=2, initial_ms=HOUR)))
    shop = Shop({"timer": SLEEP, "delay": JOB, "retry": retried}[kind], slots=20)
    shop.fill(20, delay_ms=HOUR if kind == "delay" else 0)
    shop.decide_all("sleep", number=HOUR)
    for key in list(shop.attempts):
        shop.settle(key, "failed", retry_after_ms=20_000)
    remaining = (shop.state.timers or shop.state.wakes)[0][0] - shop.now
    shop.assert_on_disk(kind, 20)
    shop.sleep(remaining - 1)
    assert not shop.ended
    assert not shop.attempts
    assert shop.policy.idle_ms(**shop.stamp()) == 1
    shop.sleep(1)
    shop.assert_drains(20)


def test_a_message_wakes_its_run():
    shop = Shop(SIGNAL)
    runs = shop.fill(20)
    shop.decide_all("wait")
    shop.assert_on_disk("message", 20)
    for run in runs:
        assert shop.signal("go", "m", run=run).refused is None
    shop.assert_drains(20)


def test_timers_of_shelved_runs_leave_memory():
    shop = Shop()
    shop.fill(40, delay_ms=HOUR)
    shop.drain()
    assert len(shop.state.wakes) <= 2 * WINDOW


def test_runs_that_work_or_need_an_operator_or_belong_to_no_app_stay():
    shop = Shop(slots=1)
    shop.fill(2)
    shop.pause(2)
    shop.try_start(flow(Node("ask", WaitAction("approval"))))
    shop.start(evolve(SIGNAL, name="other"))
    shop.decide_all("wait")
    shop.apply(ShelveRuns((1, 2, 3, 4, 99)))
    assert len(shop.state.live_runs()) == 4


def test_an_existing_backlog_is_converted_in_batches(monkeypatch):
    monkeypatch.setattr(policy, "MAX_EXAMINED", 16)
    monkeypatch.setattr(policy, "MAX_SHELVED", 8)
    shop = Shop()
    for _ in range(50):
        shop.try_start()
    commands = policy.Policy(shop.state, WINDOW).commands(**shop.stamp())
    assert [len(command.runs) for command in commands] == [8, 2]
    shop.assert_on_disk("slot", 50)


def test_draining_costs_the_same_for_any_backlog():
    def operations(count):
        shop = Shop(slots=1)
        shop.fill(count)
        shop.drain()
        with count_operations() as counts:
            for _ in range(8):
                shop.finish(next(iter(shop.attempts)))
                shop.lead()
        return Counter({name: lines for name, lines in counts.items() if name.startswith("/engine")})

    assert_bounded(operations(20), operations(60), 40)


# What does not change


@pytest.mark.parametrize("plan", [flow(task("work"), timeout_ms=HOUR), flow(task("work", queue_timeout_ms=HOUR))])
def test_an_expired_run_does_not_start_when_it_wakes(plan):
    shop = Shop(plan)
    shop.shelve(*shop.fill(2))
    shop.connect(2)
    shop.sleep(HOUR)
    assert len(shop.ended) == 2
    assert not shop.started


def test_engine_time_is_recorded_while_only_shelved_runs_have_timers():
    shop = Shop(flow(*SIGNAL.root.nodes, timeout_ms=HOUR))
    shop.fill(1)
    shop.decide_all("wait")
    shop.shelve(1)
    shop.now += TICK_MS
    shop.lead()
    assert shop.state.meta.now == shop.now


def test_a_clock_jump_moves_an_until_but_not_a_sleep():
    shop = Shop(flow(Node("noon", UntilAction(("const", "")))))
    shop.fill(1)
    shop.decide_all("until", number=shop.wall + HOUR)
    shop.fill(1, SLEEP)
    shop.decide_all("sleep", number=HOUR)
    shop.shelve(1, 2)
    shop.apply(SetClockOffset(HOUR, **shop.stamp()))
    shop.lead()
    assert shop.ended == {"r1": "succeeded"}


def test_an_alias_stays_taken():
    shop = Shop()
    shop.fill(1, alias="one")
    shop.cancel(1)
    shop.shelve(*shop.fill(1, alias="one"))
    applied = shop.try_start(alias="one")
    assert (applied.refused, applied.result) == (aliases.TAKEN, 2)
    assert "belongs to run r2" in shop.retry(1).refused


def test_limits_and_quotas_count_shelved_runs():
    shop = Shop()
    shop.shelve(*shop.fill(2))
    shop.configure(max_runs=2)
    assert shop.try_start().refused == TOO_MANY_RUNS
    shop.configure()
    shop.apply(SetQuota(namespace_of("flow"), 2, 0))
    assert "quota of active runs" in shop.try_start().refused
    assert shop.apply(RemoveRuns(((1, 1),))).result == []


def test_the_policy_of_a_key_sees_shelved_holders_and_waiters():
    shop = Shop(flow(task("work"), concurrency=Concurrency(max_queue=1)))
    shop.shelve(*shop.fill(2))
    assert shop.try_start().refused == "run r1 has the key `flow`, and 1 wait for it already"
    shop.try_start(flow(task("work"), concurrency=Concurrency(when_full="cancel_running")))
    assert shop.ended == {"r1": "cancelled", "r2": "cancelled"}


def test_a_deferred_admission_survives_a_restart(monkeypatch):
    monkeypatch.setattr(batches, "BATCH_SIZE", 2)
    shop = Shop(KEYED, slots=9)
    shop.fill(2)
    shop.shelve(2, *shop.fill(4, flow(task("work"), concurrency=Concurrency(limit=9))))
    shop.finish((1, 0, 0))
    assert shop.apply(ShelveRuns((4,))).refused == moves.MUST_STAY
    for _ in range(2):
        shop.reload()
        shop.timers(1)
    assert shop.started == [1, 2, 3, 4, 5, 6]


def test_a_shelved_run_keeps_its_limit_on_a_shared_pool():
    def plan(limit):
        return flow(task("work", uses=(("shared.db", 1),)), resources=(DeclaredPool("shared.db", limit),))

    shop = Shop(plan(1))
    shop.shelve(*shop.fill(1))
    shop.try_start(plan(5))
    assert shop.state.pools["shared.db"].limit == 1
    shop.cancel(1)
    assert shop.state.pools["shared.db"].limit == 5


def family():
    """Return a shop in which run 1 awaits its child, which waits for a signal. Both are shelved."""
    shop = Shop(ASYNC, slots=9, script=[Node("call", PeerAction("run"))])
    shop.fill(1)
    shop.work()
    shop.decides.clear()
    start = PeerStart(shop.add_plan(SIGNAL), b"{}", BASE, "", "", False, 10)
    shop.call(1, PeerRun("child", 0, is_owned=True), start=start)
    shop.decide_all("wait")
    shop.shelve(1, 2)
    return shop


def test_the_end_of_a_child_wakes_its_parent():
    shop = family()
    assert shop.state.count_descendants(1) == 1
    shop.signal("go", "m", run=2)
    assert [effect.key for effect in shop.decides] == [(1, 0, 1)]
    assert shop.state.count_descendants(1) == 0


def test_cancelling_a_parent_cancels_its_shelved_child():
    shop = family()
    shop.cancel(1)
    shop.assert_drains(2, "cancelled")


def test_a_flow_can_signal_a_shelved_run():
    shop = family()
    shop.fill(1)
    shop.work()
    shop.call(3, PeerRun("child", 2), message=FirstSignal("m", "go", b"1", "sent"), value=b"null")
    assert shop.ended == {"child": "succeeded"}


def test_many_callers_of_one_run_wake_in_batches(monkeypatch):
    monkeypatch.setattr(moves, "MAX_CALLERS", 2)
    shop = family()
    callers = shop.fill(5)
    shop.work()
    for run in callers:
        shop.call(run, PeerRun("child", 2))
    shop.shelve(*callers)
    shop.signal("go", "m", run=2)
    assert len(shop.decides) == 2
    for run in (1, 3):
        shop.call(run, PeerRun("child", 2), was_done=run == 1, value=b"null")
    assert shop.apply(RemoveRuns(((2, 1),))).result == []
    shop.reload()
    shop.lead()
    assert [effect.key[0] for effect in shop.decides] == callers[1:]
    shop.drain()
    assert not any(key.startswith(rows.NEWS) for _, key in shop.stored)


@pytest.mark.parametrize("is_restore", [False, True])
def test_a_forced_failover_suspects_shelved_once_steps(is_restore):
    shop = Shop(flow(task("pay", effect="once")))
    shop.fill(20)
    shop.assert_on_disk("slot", 20)
    shop.apply(ForceFailover(is_restore=is_restore, **shop.stamp()))
    assert Counter(step.status for step in shop.state.steps.values()) == {"uncertain": 20}


def test_an_exception_after_waking_pauses_only_that_run(monkeypatch):
    shop = Shop(KEYED)
    shop.shelve(*shop.fill(3))
    shop.engine.strict = False
    monkeypatch.setattr(moves, "due_timers", None)
    assert shop.apply(WakeRuns((2,))).refused == INTERNAL
    invariants.check(shop.state)
    assert [(run.no, run.paused) for run in shop.state.live_runs()] == [(2, INTERNAL)]
    assert shop.state.keys.count_waiting("flow") == 1


def test_a_failed_read_stops_the_member_instead_of_changing_the_state(monkeypatch):
    def fail(*_):
        raise OSError("the disk is gone")

    shop = Shop()
    shop.shelve(*shop.fill(1, alias="one"))
    shop.engine.strict = False
    monkeypatch.setattr(StoredRows, "get", fail)
    with pytest.raises(OSError, match="the disk is gone"):
        shop.try_start(alias="one")


# The order of return


def test_old_runs_finish_before_the_rest_begin_and_each_is_shelved_once():
    shop = Shop(ASYNC, script=[task("reserve"), task("charge"), task("confirm")])
    shop.fill(30)
    shop.connect(1)

    def check():
        assert len(set(shop.started)) - len(shop.ended) <= 2 * WINDOW
        assert all(lane.is_function for lane in shop.state.lanes.values())

    shop.work(until=check)
    assert len(shop.ended) == 30


def test_free_function_slots_do_not_begin_more_runs():
    shop = Shop(ASYNC, script=[task("reserve")])
    shop.shelve(*shop.fill(30))
    shop.connect(20)
    shop.lead()
    assert len(shop.attempts) == WINDOW
    shop.assert_drains(30)


def test_running_tasks_take_no_room_in_the_window():
    shop = Shop()
    shop.shelve(*shop.fill(30))
    shop.connect(20)
    shop.lead()
    assert len(shop.attempts) == 20


def begun_backlog(count):
    """Return an app without workers, whose runs have all called a task."""
    shop = Shop(ASYNC, slots=1, script=[task("reserve")])
    for _ in range(count):
        shop.try_start()
        shop.finish(next(filter(shop.is_function, shop.attempts)))
    shop.connect(0)
    shop.finish(next(iter(shop.attempts)))
    return shop


@pytest.mark.parametrize("release", ["A", "B"])
def test_cancelled_runs_wait_on_disk_for_their_cleanup(release):
    shop = begun_backlog(30)
    for run in range(1, 31):
        shop.cancel(run)
    shop.assert_on_disk("slot", 30)
    shop.connect(1, release)
    shop.assert_drains(30, "cancelled")


def test_a_cleanup_does_not_wait_behind_the_backlog():
    shop = begun_backlog(40)
    shop.lead()
    shop.cancel(40)
    shop.shelve(40)
    shop.connect(1)
    shop.work(until=lambda: "r40" in shop.ended)
    assert len(shop.ended) <= 2 * WINDOW


def test_new_runs_on_a_new_release_do_not_overtake_the_backlog():
    shop = Shop()
    shop.fill(20)
    shop.connect(1, "B")
    for _ in range(15):
        shop.fill(1)
        shop.finish(next(iter(shop.attempts)))
    shop.assert_drains(35)
    assert shop.started == sorted(shop.started)


def test_an_urgent_start_passes_the_backlog():
    shop = Shop(ASYNC, script=[task("send")])
    shop.fill(30)
    (urgent,) = shop.fill(1, priority=100)
    shop.connect(1)
    shop.work(until=lambda: len(shop.started) >= 2)
    assert urgent in shop.started


def test_a_backlog_of_a_higher_priority_goes_first_but_starves_no_other():
    shop = Shop()
    shop.shelve(*shop.fill(20))
    for _ in range(6 * AGING_INTERVAL):
        shop.try_start(priority=1)
    shop.lead()
    shop.connect(1)
    shop.work(until=lambda: len(shop.started) >= 5 * AGING_INTERVAL)
    assert 1 <= sum(run <= 20 for run in shop.started) <= 6


def test_tenants_take_turns_and_each_gets_its_oldest_run():
    shop = Shop()
    tenants = [shop.fill(count, tenant=name) for name, count in (("large", 40), ("b", 10), ("c", 10))]
    shop.connect(1)
    shop.assert_drains(60)
    assert set(tenants[1] + tenants[2]) <= set(shop.started[: 30 + 2 * WINDOW])
    for runs in tenants:
        assert [run for run in shop.started if run in runs] == runs


def test_a_key_stays_fifo_across_memory_and_disk_whatever_the_priority():
    shop = Shop(KEYED, slots=9)
    runs = [shop.try_start(priority=priority).result for priority in range(8)]
    shop.shelve(*runs[1::2])
    shop.assert_drains(8)
    assert shop.started == runs


def test_a_blocked_pool_blocks_neither_other_runs_nor_parallel_steps():
    shop = Shop(flow(POOLED, task("plain"), resources=POOL))
    shop.fill(20)
    shop.fill(20, JOB)
    shop.connect(2)
    shop.work(stuck=[(1, 0, 0)])
    assert len(shop.ended) == 20
    assert len(set(shop.started)) == 40
    shop.assert_on_disk("slot", 20)


def test_slow_tasks_do_not_make_the_whole_backlog_begin():
    shop = Shop(ASYNC, script=[task("reserve"), task("charge"), task("confirm")])
    shop.fill(20)
    shop.connect(1)
    for _ in range(16):
        shop.finish(next(iter(shop.attempts)))
        shop.sleep(policy.STALL_MS // 4)
    assert [(lane.is_function, lane.runs) for lane in shop.state.lanes.values()] == [(True, 14)]


def test_blocked_tasks_do_not_block_a_run_that_needs_none():
    shop = Shop(ASYNC, script=[task("work")])
    shop.scripts[shop.fill(30)[-1]] = []
    shop.connect(1)
    shop.work(stuck=[(1, 0, 1)])
    shop.sleep(policy.STALL_MS)
    shop.work(stuck=[(1, 0, 1)])
    assert shop.ended == {"r30": "succeeded"}
    shop.assert_on_disk("slot", 29)
