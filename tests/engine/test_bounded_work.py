"""No command and no tick of the leader costs more because more runs are unfinished."""

from collections import Counter
from itertools import count

import pytest
from attrs import evolve
from msgspec.structs import replace

from graft.engine import batches
from graft.engine import commands as c
from graft.engine.backlog import moves, policy
from graft.engine.driver import scheduler
from graft.engine.driver.environment import Capacity, MemberEnvironment
from graft.engine.driver.orchestrator import Orchestrator
from graft.engine.driver.state import view
from graft.engine.records import CHANGES, NONE, ClusterConfig, PeerRun, ReleaseFlow
from graft.engine.scheduler.type_limits import type_pools
from graft.interfaces import WriteBatch
from graft.plan import Cache, Concurrency, DeclaredPool, ErrorRecord, Node, encode
from graft.plan.actions import PeerAction, UntilAction, WaitAction
from graft.plan.apps import REPLAY, app_base, grace_slot, slot_kind
from graft.plan.deployment import DeclaredSchedule, DeclaredTrigger, encode_schedule, encode_trigger
from graft.platform.system import SystemEntropy
from graft.raft.driver.bootstrap import Founding
from graft.raft.driver.overlay import Overlay
from graft.storage.memory import MemoryStore
from tests.simulators.engine import invariants
from tests.support.engines import flow, task
from tests.support.operation_counts import assert_bounded, count_operations

BATCH = 4
SMALL = 24
LARGE = 64
DUE = 2_000_000
SCHEDULE = encode_schedule(DeclaredSchedule("other", every_ms=60_000))

MAY_VISIT_EVERY_RUN = {c.ForceFailover}

FLOWS = {
    "slot": flow(task("work"), timeout_ms=10 * DUE),
    "pool": flow(task("work", uses=(("db", 1),)), resources=(DeclaredPool("db", 1),)),
    "key": flow(task("work"), concurrency=Concurrency(limit=1, when_full="queue", max_queue=None)),
    "timer": flow(Node("until", UntilAction(("const", "2030-01-01T00:00:00Z"))), task("work", needs=("until",))),
    "signal": flow(Node("wait", WaitAction("signal", signal="go"), timeout_ms=10 * DUE)),
    "peer": flow(Node("call", PeerAction("result"))),
    "cached": flow(task("work", cache=Cache(DUE))),
    "delay": flow(task("work")),
    "parked": flow(task("work")),
    "once": flow(task("work", effect="once", priority=("const", 9))),
}


class Cluster:
    """A leader and a follower without Raft, and their clock. The test plays the workers."""

    def __init__(self, *, is_app):
        self.is_app = is_app
        self.now = 1_000_000
        self.index = 0
        self.ids = count()
        self.costs = None
        self.store = MemoryStore()
        self.elect()
        # The follower is never reloaded, so it keeps its obsolete timers.
        self.follower = self._member(MemoryStore(), Overlay())
        self.incarnation = 1
        self.plans = {name: self.register(name, plan) for name, plan in FLOWS.items()}
        self.attach()

    def wall(self):
        return self.now

    def monotonic(self):
        return self.now / 1000

    boottime = monotonic

    def _member(self, store, overlay):
        environment = MemberEnvironment(Founding("observer"), store, self, SystemEntropy(), process_tag="")
        return Orchestrator(environment, Capacity(()), overlay, strict=True)

    def elect(self):
        """Replace the leader with one that knows only the store."""
        self.overlay = Overlay()
        self.leader = self._member(self.store, self.overlay)
        self.leader.start_term()

    @property
    def state(self):
        return self.leader.engine.state

    def measure(self, name, function):
        if self.costs is None:
            return function()
        with count_operations() as counts:
            result = function()
        # This keeps the highest count of each function.
        self.costs[name] = self.costs.get(name, Counter()) | counts
        return result

    def apply(self, command):
        command = replace(command, now=self.now, wall=self.now)
        self.index += 1

        def apply_on_leader():
            applied = self.leader.apply(self.index, command)
            self.overlay.take(self.leader.drain())
            return applied

        applied = self.measure(type(command).__name__, apply_on_leader)
        self.store.commit(WriteBatch(changes=self.overlay.start_write()))
        self.overlay.end_write()
        self.follower.apply(self.index, c.decode_command(c.encode_command(command)))
        self.follower.view.stage(self.follower.drain())
        assert self.follower.engine.state_hash() == self.leader.engine.state_hash()
        return applied

    def accept(self, command):
        applied = self.apply(command)
        assert applied.refused is None, command
        return applied.result

    def register(self, name, plan):
        return self.accept(c.RegisterPlan(encode(evolve(plan, name=name, blocks=(evolve(plan.root, name=name),)))))

    def attach(self, release="A", slots=3):
        kind = "*"
        if self.is_app:
            self.accept(c.RegisterRelease("shop", release, tuple(map(ReleaseFlow, self.plans.values()))))
            kind = slot_kind("shop", release, is_function=False)
        self.advertise((kind, slots))

    def advertise(self, *slots):
        self.accept(c.RegisterMember("m", self.incarnation, slots, rules=c.RULES, origin="1:tag"))

    def detach(self):
        self.advertise(("*", 0))

    def start(self, name):
        """Start a run, and take it to the wait that its flow is named after. A peer waits for the first run."""
        base = app_base("shop", "A") if self.is_app else ""
        command = c.StartRun(f"r{next(self.ids)}", self.plans[name], b"{}", base)
        if name == "delay":
            command = replace(command, due_wall=DUE, tenant=command.run_id)
        run = self.accept(command)
        if name == "timer":
            self.accept(c.Decided(run, 1, (c.Decision(0, 0, "until", number=DUE),)))
        elif name == "signal":
            self.accept(c.Decided(run, 1, (c.Decision(0, 0, "wait", b"{}"),)))
        elif name == "peer":
            self.accept(c.CallPeer(run, 0, 0, 1, peer=PeerRun("r0", 1)))
        elif name == "parked":
            self.accept(c.AttemptSettled(*self.attempt(run), "failed", error=ErrorRecord(REPLAY, "it differs")))
        return run

    def fill(self, name, size):
        return [self.start(name) for _ in range(size)]

    def attempt(self, run=None):
        key = min(self.state.attempts["m"]) if run is None else (run, 0, 0)
        return c.AttemptId(*key, self.state.steps[key].token)

    def tick(self):
        """Fire the next batch of timers. Return False if none is due."""
        self.now += 1000
        if not any(due is not None and due <= self.now for due in self.leader.engine.next_timer()):
            return False
        self.accept(self.measure("timers", lambda: self.leader.engine.timers_due(self.now, self.now)))
        return True

    def catch_up(self):
        """Finish the deferred work, and measure its first batches."""
        self.tick()
        self.tick()
        costs = self.costs
        self.costs = None
        while self.tick():
            pass
        self.costs = costs

    def catch_up_under_new_leaders(self):
        """Finish the deferred work, with another leader for each batch."""
        self.elect()
        assert self.tick(), "no work was deferred"
        while self.tick():
            invariants.check(self.state)
            self.elect()
        assert not self.state.meta.is_behind

    def statuses(self, runs):
        return Counter(self.leader.view.step(run, 0, 0).status for run in runs)


@pytest.fixture(autouse=True)
def small_batches(monkeypatch):
    monkeypatch.setattr(batches, "BATCH_SIZE", BATCH)
    monkeypatch.setattr(scheduler, "BATCH_SIZE", BATCH)
    monkeypatch.setattr(view, "FIRST_PAGE", 2 * BATCH)
    monkeypatch.setattr(moves, "MAX_CALLERS", BATCH)
    for name in ("WINDOW", "MAX_EXAMINED", "MAX_SHELVED", "MAX_WOKEN"):
        monkeypatch.setattr(policy, name, BATCH)


# Costs


def operate_on_runs(cluster, runs):
    for name in ("slot", "pool", "key", "timer", "delay", "signal", "peer"):
        cluster.start(name)
        run = runs[name][SMALL // 2]
        cluster.accept(c.WakeRuns((run + 1,)))
        cluster.accept(c.ShelveRuns((run + 1,)))
        cluster.accept(c.PauseRun(run, "person"))
        cluster.accept(c.UnpauseRun(run))
        cluster.accept(c.CancelRun(run, NONE, NONE))
    base = app_base("shop", "A") if cluster.is_app else ""
    starts = [c.StartRun(f"merged-{name}", cluster.plans[name], b"{}", base) for name in ("slot", "pool", "key")]
    cluster.accept(c.StartRuns(tuple(map(c.encode_command, starts))))
    for _ in range(4):
        cluster.accept(c.AppendChunks((c.ChunkBatch(*cluster.attempt(), 0, 1, "work", b"[1]"),)))
        cluster.accept(c.AttemptSettled(*cluster.attempt(), "succeeded", value=b"1"))
        cluster.accept(c.SucceedAttempts((c.Success(*cluster.attempt(), b"1"),)))
    run = cluster.start("cached")
    hit = c.Hit(0, cluster.state.steps[run, 0, 0].token, b"1", "cached", 1, b"")
    assert cluster.accept(c.ReuseResults(run, 0, 1, (hit,))) == [0]
    run = runs["slot"][SMALL // 2]
    cluster.accept(c.GrantRetries(run, 1, ()))
    cluster.accept(c.RetryRun(run, NONE, NONE))
    cluster.accept(c.UpgradeRun(run, cluster.register("slot", flow(task("work"))), 2, b"{}"))
    cluster.accept(c.ReportAnomalies(1, 1, cluster.plans["signal"], (), is_final=False))
    cluster.accept(c.RecordFiles((1, 0, 0), 1, b"{}"))
    cluster.accept(c.AddLogChunks((("r0", 1, b"{}"),)))
    cluster.accept(c.AnswerWait(1, "id", NONE, NONE, "go", b"1"))
    cluster.catch_up()
    finished = runs["pool"][SMALL // 2]
    # These look up their run, and may find nothing to do.
    cluster.apply(c.DismissRun(finished, 1, "ann"))
    cluster.apply(c.RewriteFiles(finished, 1, 0, ((0, b"{}"),), 0))
    cluster.apply(c.PassMessages(finished, 1, problem="none"))
    cluster.apply(c.RejectMessage(run, 0, 1))
    cluster.apply(c.ExpirePayloads(run, 1))
    cluster.apply(c.ChooseKeys(run, "old"))
    cluster.apply(c.ClearRun(run))
    assert cluster.accept(c.RemoveRuns(((finished, 1),))) == [finished]
    cluster.accept(c.SweepRun(finished, 100))


def change_members(cluster, runs):
    if cluster.is_app:
        kind = slot_kind("shop", "A", is_function=False)
        cluster.advertise(*cluster.state.members["m"].slots, (grace_slot(kind), 1))
    once = cluster.start("once")
    while not cluster.state.steps[once, 0, 0].member:
        cluster.accept(c.SucceedAttempts((c.Success(*cluster.attempt(), b"1"),)))
    attempt = cluster.attempt(once)
    cluster.accept(c.ClaimAttempt(attempt))
    cluster.apply(c.ReclaimAttempt("shop", attempt, cluster.incarnation, 1, "m", cluster.incarnation))
    cluster.detach()
    cluster.catch_up()
    cluster.accept(c.SetStandbys(("standby",)))
    cluster.accept(c.SetVoters(("m",)))
    cluster.accept(c.ForgetMember("standby"))
    cluster.accept(c.DrainMember("m", draining=False))
    cluster.accept(c.AnnounceLeader("m"))
    cluster.accept(c.MemberDown("m", cluster.incarnation))
    cluster.now += 1
    cluster.catch_up()
    cluster.accept(c.ConfirmStopped(cluster.incarnation))
    cluster.accept(c.RenewHolds((attempt[:3],)))
    cluster.accept(c.ConfirmEnded("shop", (attempt,)))
    cluster.accept(c.ResolveStep(once, 0, 0, had_effect=False))
    cluster.apply(c.RecordLateResult("shop", attempt, b"1"))
    cluster.incarnation += 1
    cluster.attach("B")
    cluster.apply(c.MoveRun(runs["timer"][0]))
    cluster.catch_up()
    cluster.apply(c.ChooseRelease("shop", "B"))
    cluster.catch_up()


def pause_and_resume_queue(cluster):
    for paused in (True, False):
        cluster.accept(c.PauseQueue("shop", "default", paused))
        cluster.catch_up()


def pass_time(cluster):
    cluster.accept(c.SetClockOffset(5000))
    cluster.catch_up()
    cluster.now = DUE
    cluster.catch_up()
    cluster.now = 20 * DUE
    cluster.tick()


def change_registries(cluster):
    cluster.state.max_plans = 0
    plan = cluster.register("other", flow(task("work")))
    cluster.accept(c.SetSchedules(plan, "", (SCHEDULE,)))
    cluster.accept(c.FireSchedule("other", DUE, plan, "scheduled"))
    cluster.accept(c.PutSchedule("other", b'{"name":"other:7","cron":"@daily"}'))
    cluster.accept(c.PauseSchedule("other", paused=True))
    cluster.accept(c.RemoveSchedules(("other",)))
    cluster.accept(c.DeployFlow(plan, triggers=(encode_trigger(DeclaredTrigger("new", "file", "/in/*")),)))
    cluster.accept(c.FireTrigger("other:new", 1, plan, "event", "label", "started", run_id="triggered"))
    cluster.accept(c.FillSlots("other:new", b"", (1,), 0))
    cluster.accept(c.ReportTrigger("other:new", "unreadable"))
    cluster.accept(c.ActivateVersion("other", cluster.state.deployments["other"].revision, 1))
    cluster.accept(c.RemoveDeployment("other", cluster.state.deployments["other"].revision))
    cluster.accept(c.RegisterRelease("empty", "A", ()))
    cluster.accept(c.UpdateReceipts((b"receipt",), renew=False))
    cluster.accept(c.ResumeFirings())
    cluster.accept(c.ReportJobs((c.JobReport("job", 1),)))
    cluster.accept(c.ForgetJobs(("job",)))
    cluster.accept(c.ClaimBlobs((b"claim",)))
    cluster.accept(c.ReleaseClaims((b"claim",), DUE))
    cluster.accept(c.DropPlans(("00",), cluster.state.meta.next_run))
    cluster.accept(c.ForgetResults(((b"result:x", 1),)))
    cluster.accept(c.AddToken("id", "ann", (), 1, DUE))
    cluster.accept(c.RevokeTokens(("id",)))
    cluster.accept(c.AppendAudit(CHANGES, (b'{"action":"test"}',), 10, "sender", 1))
    cluster.accept(c.SaveReceipt("key", "fingerprint", "request"))
    cluster.accept(c.SetQuota("default", max_active_runs=SMALL))
    assert cluster.apply(c.StartRun("over the quota", plan, b"{}")).refused
    cluster.accept(c.SetClusterConfig(ClusterConfig(max_runs=SMALL), type_pools({}, 50)))
    assert cluster.apply(c.StartRun("over the limit", plan, b"{}")).refused


def costs_with(size, *, is_app, is_on_disk):
    """Return the highest cost of each command, with `size` runs in each kind of wait."""
    cluster = Cluster(is_app=is_app)
    cluster.accept(c.SetClusterConfig(ClusterConfig(), type_pools({}, 100)))
    waits = ("signal", "parked", "timer", "delay", "peer", "pool", "key", "slot")
    runs = {name: cluster.fill(name, size) for name in waits}
    if is_on_disk:
        cluster.accept(c.ShelveRuns(tuple(run for name in waits for run in runs[name][SMALL // 2 :])))
        assert {lane.kind for lane in cluster.state.lanes.values()} >= {"slot", "key", "timer", "delay", "message"}
    cluster.costs = {}
    cluster.measure("election", cluster.leader.start_term)
    for _ in range(3):
        cluster.measure("poll", cluster.leader.poll)
    operate_on_runs(cluster, runs)
    pause_and_resume_queue(cluster)
    change_members(cluster, runs)
    change_registries(cluster)
    pass_time(cluster)
    invariants.check(cluster.state)
    return cluster.costs


@pytest.mark.parametrize(("is_app", "is_on_disk"), [(False, False), (True, False), (True, True)])
def test_no_command_costs_more_with_a_larger_backlog(is_app, is_on_disk):
    small = costs_with(SMALL, is_app=is_app, is_on_disk=is_on_disk)
    large = costs_with(LARGE, is_app=is_app, is_on_disk=is_on_disk)
    unmeasured = {command for command in c.COMMANDS if command.__name__ not in large}
    assert unmeasured == MAY_VISIT_EVERY_RUN, "apply each new command in `costs_with`"
    for name, counts in large.items():
        assert_bounded(small[name], counts, LARGE - SMALL, name)


def test_a_dispatch_does_not_visit_the_runs_of_a_blocked_line():
    def cost(size):
        cluster = Cluster(is_app=False)
        plan = flow(task("free"), task("blocked", uses=(("db", 1),)), resources=(DeclaredPool("db", 1),))
        cluster.plans["mixed"] = cluster.register("mixed", plan)
        cluster.attach(slots=1000)
        cluster.fill("mixed", size)
        cluster.costs = {}
        assert cluster.statuses([cluster.start("mixed")]) == {"running": 1}
        return cluster.costs["StartRun"]

    assert_bounded(cost(SMALL), cost(LARGE), LARGE - SMALL)


# Deferred work


@pytest.mark.parametrize("is_app", [False, True])
def test_a_backlog_is_stranded_and_requeued_across_leader_changes(is_app):
    cluster = Cluster(is_app=is_app)
    runs = cluster.fill("slot", SMALL)
    urgent = cluster.start("once")
    cluster.detach()
    cluster.catch_up_under_new_leaders()
    assert cluster.statuses(runs) == {"running": 3, "waiting": SMALL - 3}
    cluster.attach("B", slots=100)
    assert cluster.statuses([urgent, runs[3]]) == {"running": 2}
    cluster.catch_up_under_new_leaders()
    assert cluster.statuses(runs) == {"running": SMALL}


def test_a_worker_that_returns_in_the_middle_gets_the_whole_backlog():
    cluster = Cluster(is_app=True)
    runs = cluster.fill("slot", SMALL)
    cluster.detach()
    cluster.tick()
    cluster.attach(slots=100)
    cluster.catch_up_under_new_leaders()
    assert cluster.statuses(runs) == {"running": SMALL}


def test_a_release_during_a_scan_reaches_the_parked_runs_that_it_has_passed():
    cluster = Cluster(is_app=True)
    runs = cluster.fill("parked", SMALL)
    cluster.attach("B", slots=100)
    cluster.tick()
    cluster.accept(c.AttemptSettled(*cluster.attempt(), "failed", error=ErrorRecord(REPLAY, "it still differs")))
    cluster.attach("C", slots=100)
    cluster.catch_up_under_new_leaders()
    assert cluster.statuses(runs) == {"running": SMALL}


def test_members_with_different_obsolete_timers_fire_the_same_ones():
    cluster = Cluster(is_app=True)
    runs = cluster.fill("timer", SMALL)
    for run in runs[::2]:
        cluster.accept(c.CancelRun(run, NONE, NONE))
    cluster.attach("B")
    cluster.elect()
    cluster.now = DUE
    (order,) = cluster.leader.time.poll()
    cluster.accept(order.command)
    assert cluster.statuses(runs)["succeeded"] == BATCH
    cluster.catch_up_under_new_leaders()
    assert cluster.statuses(runs[1::2]) == {"succeeded": SMALL // 2}


def test_each_until_follows_overlapping_clock_jumps_once():
    cluster = Cluster(is_app=False)
    runs = cluster.fill("timer", SMALL)
    cluster.accept(c.SetClockOffset(5000))
    runs.append(cluster.start("timer"))
    cluster.accept(c.SetClockOffset(7000))
    cluster.catch_up_under_new_leaders()
    assert {cluster.state.steps[run, 0, 0].wake for run in runs} == {DUE - 7000}


def test_an_until_does_not_end_early_before_the_scan_reaches_it():
    cluster = Cluster(is_app=False)
    runs = cluster.fill("timer", SMALL)
    cluster.now = DUE
    cluster.accept(c.SetClockOffset(-DUE))
    cluster.accept(c.TimersDue())
    assert cluster.statuses(runs) == {"waiting": SMALL}


def test_all_waiters_learn_that_a_run_has_ended():
    cluster = Cluster(is_app=False)
    awaited = cluster.start("signal")
    runs = cluster.fill("peer", SMALL)
    cluster.accept(c.CancelRun(awaited, NONE, NONE))
    cluster.catch_up_under_new_leaders()
    assert cluster.statuses(runs) == {"ready": SMALL}


def test_a_raised_limit_admits_the_waiters_of_a_key_in_order():
    cluster = Cluster(is_app=False)
    cluster.attach(slots=100)
    _, head = cluster.fill("key", 2)
    wide = flow(task("work"), concurrency=Concurrency(limit=100, when_full="queue", max_queue=None))
    cluster.plans["key"] = cluster.register("key", wide)
    runs = cluster.fill("key", SMALL)
    cluster.accept(c.CancelRun(head, NONE, NONE))
    assert [run for run in runs if cluster.state.runs[run].status == "running"] == runs[:BATCH]
    cluster.catch_up_under_new_leaders()
    assert cluster.statuses(runs) == {"running": SMALL}


def test_all_timeouts_restart_after_a_forced_failover():
    cluster = Cluster(is_app=True)
    runs = cluster.fill("signal", SMALL)
    cluster.accept(c.ForceFailover())
    cluster.incarnation += 1
    cluster.attach()
    cluster.apply(c.ShelveRuns(tuple(runs[-2:])))
    cluster.catch_up_under_new_leaders()
    assert all(cluster.leader.view.step(run, 0, 0).wake for run in runs)
