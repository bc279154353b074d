"""An attempt on an external executor is handed over instead of lost, and ends only on confirmation."""

import random

import pytest

from graft.engine import StartAttempt
from graft.engine.commands import (
    AttemptSettled,
    CancelRun,
    ForgetJobs,
    JobReport,
    PauseRun,
    ReportJobs,
    ResolveStep,
    UnpauseRun,
    decode_command,
    encode_command,
)
from graft.engine.driver.environment import Capacity, MemberEnvironment
from graft.engine.driver.orchestrator import Orchestrator
from graft.engine.driver.orders import DetachJob
from graft.engine.jobs import DETACHED, MAX_DETACHMENTS
from graft.engine.records import MOCK_EXECUTOR, NONE
from graft.plan import Catch, DeclaredPool, ErrorRecord, Node, Retry
from graft.plan.actions import PythonAction
from graft.platform.system import SystemClock, SystemEntropy
from graft.raft.driver.bootstrap import Founding
from graft.raft.driver.overlay import Overlay
from graft.storage.memory import MemoryStore
from graft.worker.assignment import Outcome
from tests.simulators.engine import invariants
from tests.simulators.engine.harness import load, load_and_apply
from tests.support.engines import EngineHarness, GroupAction, flow, group

KEY = (1, 0, 0)
HELPER = Node("helper", PythonAction("shop:helper"))


class Jobs(EngineHarness):
    """A harness that reloads the engine after every command, and lets an attempt start on several members."""

    def apply(self, command):
        self.log.append(encode_command(command))
        assert decode_command(self.log[-1]) == command
        applied = load_and_apply(self.engine, self.stored, len(self.log), command)
        invariants.check(self.state)
        self.started = [effect for effect in applied.effects if isinstance(effect, StartAttempt)]
        self.step = self.state.steps.get(KEY)
        before = self.engine.state_hash()
        self.drain()
        self.engine = load(self.stored, self.engine.applied)
        assert self.engine.state_hash() == before
        invariants.check(self.state)
        return applied

    @property
    def state(self):
        return self.engine.state

    def join(self, member, executors=("hpc",)):
        self.register(member, (("*", 1),), executors=executors, origin="1:tag")

    def end(self, status="succeeded", key=KEY, **more):
        more = {"token": self.state.steps[key].token, "value": b"1"} | more
        return self.apply(AttemptSettled(*key, status=status, **more))

    def doubt(self, key=KEY):
        step = self.state.steps[key]
        self.apply(ReportJobs((JobReport(step.job, step.token, doubt="unreachable"),)))


def job(name="pay", **options):
    return Node(name, PythonAction("shop:pay"), executor="hpc", **{"effect": "once"} | options)


def started(*nodes):
    jobs = Jobs()
    jobs.join("a")
    jobs.configure(pools=(DeclaredPool("db", 1),), total=1)
    jobs.start(flow(*(nodes or [job()])))
    return jobs


def test_jobs_take_nothing_of_their_member():
    jobs = started(job(resources=(("gpu", 8),)), job("other"), HELPER)
    assert (len(jobs.started), len(jobs.state.jobs), jobs.state.ledger.used("a")) == (3, 2, 1)


def test_job_waits_for_a_member_with_its_executor():
    jobs = Jobs()
    jobs.join("a", ("dask",))
    jobs.start(flow(job()))
    assert jobs.step.reason == "unplaceable: no live member has the executor hpc"
    jobs.join("simulated", (MOCK_EXECUTOR,))
    assert (jobs.step.member, jobs.step.job) == ("simulated", "")


@pytest.mark.parametrize("leave", [Jobs.down, Jobs.forget, Jobs.drain_member])
@pytest.mark.parametrize("is_cancelled", [False, True])
def test_handover_keeps_key_and_pool_and_fences_the_old_member(leave, is_cancelled):
    jobs = started(job(uses=(("cluster.db", 1),)), job("next", uses=(("cluster.db", 1),)))
    key, token = jobs.step.job, jobs.step.token
    leave(jobs, "a")
    if is_cancelled:
        jobs.apply(CancelRun(1, NONE, NONE))
    jobs.join("unable", ())
    assert not jobs.started
    jobs.join("b")
    assert [(start.key, start.member, start.attempt) for start in jobs.started] == [(KEY, "b", 1)]
    assert jobs.end("cancelled", token=token).refused
    jobs.apply(ReportJobs((JobReport(key, token, doubt="late"),)))
    jobs.apply(ForgetJobs((key,)))
    assert (jobs.step.job, jobs.step.status) == (key, "cancelling" if is_cancelled else "running")
    assert not jobs.state.meta.unconfirmed
    jobs.end()
    assert key in jobs.state.jobs
    jobs.apply(ForgetJobs((key,)))
    assert key not in jobs.state.jobs


def test_interrupted_run_reattaches_only_when_resumed():
    jobs = started()
    jobs.doubt()
    jobs.apply(PauseRun(1, "interrupted"))
    jobs.join("a")
    assert (jobs.started, jobs.step.status) == ([], "uncertain")
    jobs.apply(UnpauseRun(1))
    assert (len(jobs.started), jobs.step.status, len(jobs.state.jobs)) == (1, "running", 1)
    assert not jobs.apply(ResolveStep(*KEY, had_effect=False)).refused
    assert jobs.apply(ResolveStep(*KEY, had_effect=False)).refused  # the new job is not in doubt


def test_check_waits_until_the_job_has_ended():
    jobs = started(job(check=HELPER))
    jobs.doubt()
    assert (jobs.started, jobs.step.status) == ([], "uncertain")
    jobs.end("failed", error=ErrorRecord("executor.preempted", "evicted"))
    assert ([start.key for start in jobs.started], jobs.step.status) == ([(1, 1, 0)], "uncertain")


PREEMPTED = ErrorRecord("executor.preempted", "evicted")


def test_preempted_job_is_restarted_up_to_max_lost():
    jobs = started(job(effect="idempotent", retry=Retry(on=("exit.1",), max_lost=2)))
    keys = {jobs.step.job}
    for _ in range(2):
        jobs.end("failed", error=PREEMPTED)
        assert (jobs.step.status, jobs.step.attempt) == ("running", 1)
        keys.add(jobs.step.job)
    jobs.end("failed", error=PREEMPTED)
    assert (len(keys), jobs.step.error) == (3, PREEMPTED)
    assert jobs.step.reason == "gave up: its job was preempted 3 times"


@pytest.mark.parametrize(
    ("options", "status"),
    [
        ({}, "running"),
        ({"on_failure": "continue"}, "running"),
        ({"catch": (Catch(("exit.1",), "helper"),)}, "running"),
        ({"catch": (Catch(("executor",), "helper"),)}, "failed"),
        ({"retry": Retry()}, "backing_off"),
        ({"retry": Retry(on=("exit.1",), never=("executor.preempted",))}, "failed"),
        ({"effect": "once"}, "uncertain"),
    ],
)
def test_preempted_job_is_not_restarted_if_it_is_once_or_handled(options, status):
    jobs = started(job(**{"effect": "idempotent"} | options), HELPER)
    jobs.end("failed", error=PREEMPTED)
    assert jobs.step.status == status


DELETED = ErrorRecord("executor.failed", "the Pod was deleted while its Job remains")


@pytest.mark.parametrize(
    ("options", "status"),
    [
        ({}, "running"),
        ({"catch": (Catch(("executor.preempted",), "helper"),)}, "running"),
        ({"catch": (Catch(("executor.failed",), "helper"),)}, "failed"),
        ({"retry": Retry(on=("executor.failed",))}, "backing_off"),
        ({"retry": Retry(never=("executor.failed",))}, "failed"),
        ({"effect": "once"}, "uncertain"),
    ],
)
def test_deleted_pod_is_restarted_unless_the_flow_handles_a_failed_job(options, status):
    jobs = started(job(**{"effect": "idempotent"} | options), HELPER)
    jobs.end("failed", error=DELETED)
    assert (jobs.step.status, jobs.step.error) == (status, None if status == "running" else DELETED)


def test_job_that_failed_for_another_reason_is_not_restarted():
    jobs = started(job(effect="idempotent"), HELPER)
    jobs.end("failed", error=ErrorRecord("executor.failed", "the Job and its Pod were deleted"))
    assert jobs.started == []


@pytest.mark.parametrize(
    ("error", "on", "is_restarted"),
    [(PREEMPTED, "executor.preempted", False), (PREEMPTED, "exit.1", True), (DELETED, "executor.failed", False)],
)
def test_enclosing_catch_handles_a_preemption(error, on, is_restarted):
    jobs, key = Jobs(), (1, 1, 0)
    jobs.join("a")
    outer = Node("outer", GroupAction(1), catch=(Catch((on,), "helper"),))
    jobs.start(flow(outer, HELPER, blocks=(group("outer", job(effect="idempotent")),)))
    jobs.end("failed", key, error=error)
    assert [start.key for start in jobs.started] == [key if is_restarted else (1, 0, 1)]


@pytest.mark.parametrize(
    ("rules", "effect", "error_type", "status"),
    [
        (9, "once", "executor.failed", "failed"),
        (9, "once", "executor.preempted", "running"),
        (8, "once", "executor.failed", "uncertain"),
        (8, "idempotent", "executor.preempted", "failed"),
    ],
)
def test_job_that_never_started_had_no_effect(rules, effect, error_type, status):
    jobs = Jobs()
    jobs.register("a", executors=("hpc",), rules=rules)
    jobs.start(flow(job(effect=effect, on_failure="continue"), job("other")))
    jobs.end("failed", error=ErrorRecord(error_type, "the job never started: cancelled"))
    assert (jobs.step.status, jobs.step.may_have_effect) == (status, status == "uncertain")


def test_undo_waits_for_an_unconfirmed_cancellation():
    jobs = started(job(undo=HELPER))
    jobs.doubt()
    jobs.apply(CancelRun(1, NONE, NONE))
    assert (jobs.started, jobs.step.status) == ([], "uncertain")
    jobs.end("cancelled")
    assert (len(jobs.started), jobs.step.status) == (1, "cancelled")


def test_resolving_abandons_the_job():
    jobs = started()
    jobs.doubt()
    jobs.apply(ResolveStep(*KEY, had_effect=False))
    assert (jobs.step.status, len(jobs.state.jobs)) == ("running", 2)
    jobs.apply(CancelRun(1, NONE, NONE))
    jobs.doubt()
    jobs.apply(ResolveStep(*KEY, had_effect=False))
    assert (jobs.step.status, jobs.state.live_runs()) == ("cancelled", [])


def test_step_is_uncertain_if_no_member_can_reattach():
    jobs = started()
    for _ in range(MAX_DETACHMENTS + 1):
        jobs.end(DETACHED, error=ErrorRecord("executor.rejected", "unknown executor"))
    assert (jobs.started, jobs.step.status, len(jobs.state.jobs)) == ([], "uncertain", 1)
    assert "unknown executor" in jobs.step.reason


def test_expired_lease_detaches_a_job_and_renewal_reattaches_it():
    jobs = started()
    environment = MemberEnvironment(Founding("a"), MemoryStore(), SystemClock(), SystemEntropy())
    orchestrator = Orchestrator(environment, Capacity(()), Overlay())
    attempts = orchestrator.attempts
    attempts.incarnation, attempts.is_serving = 1, True
    for index, data in enumerate(jobs.log, 1):
        applied = orchestrator.apply(index, decode_command(data))
        orchestrator.view.stage(*orchestrator.preview())
    first = orchestrator.dispatch([applied])[0].assignment
    assert (attempts.running, attempts.jobs[KEY].may_run) == (0, False)
    assert [type(order) for order in attempts.lose()] == [DetachJob]
    attempts.settled(first, Outcome("cancelled"))
    assert not attempts.submit()
    (again,) = attempts.start_held()
    assert again.assignment.job == first.job
    attempts.settled(first, Outcome("failed"))  # before the executor was consulted
    assert [order.command.status for order in attempts.submit()] == [DETACHED]


@pytest.mark.parametrize("seed", range(30))
def test_no_sequence_of_faults_creates_a_second_job_or_strands_the_first(seed):
    rng, jobs = random.Random(seed), started(job(uses=(("cluster.db", 1),)))
    key = jobs.step.job
    faults = [
        jobs.join,
        jobs.forget,
        lambda member: member in jobs.incarnations and jobs.down(member),
        lambda member: jobs.drain_member(member, rng.random() < 0.5),
        lambda _: jobs.apply(PauseRun(1, rng.choice(["person", "interrupted"]))),
        lambda _: jobs.apply(UnpauseRun(1)),
        lambda _: rng.random() < 0.2 and jobs.apply(CancelRun(*rng.choice([KEY, (1, NONE, NONE)]))),
        lambda _: jobs.doubt(),
        lambda _: jobs.end(DETACHED),
    ]
    for _ in range(30):
        rng.choice(faults)(rng.choice("ab"))
        assert (jobs.step.job, jobs.step.attempt, list(jobs.state.jobs)) == (key, 1, [key])
    jobs.join("c")
    jobs.apply(UnpauseRun(1))
    assert jobs.state.is_attached(jobs.step)
    jobs.end()
    assert (jobs.step.status, jobs.state.live_runs()) == ("succeeded", [])
