"""Recorder for the logs in `golden/`, using a real cluster of one or three members.

    python -m tests.engine.recording FEATURE            a scenario below, with `golden/features/FEATURE.toml`
    python -m tests.engine.recording NAME FLOW [ARGS…]  an example, run with `graft run FLOW ARGS…`

Writes the log and prints its row for the test table. Each log is recorded once, by the first version with the feature,
and replayed by every later build. When a feature changes, add a log and keep the old one.
"""

from __future__ import annotations

import sys
import tempfile
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final
from unittest import mock

import msgspec
import pytest
import trio
from attrs import evolve

from graft.api.access import Receipt
from graft.api.starts import Start
from graft.api.validation import parse_params
from graft.cli import main as graft
from graft.engine import Engine
from graft.engine.commands import (
    AddLogChunks,
    AddToken,
    AnnounceLeader,
    AppendAudit,
    AppendChunks,
    ChooseKeys,
    ChunkBatch,
    ClaimBlobs,
    ClearRun,
    ConfirmEnded,
    DismissRun,
    FireSchedule,
    FirstSignal,
    ForceFailover,
    ForgetJobs,
    InheritedFiles,
    MoveRun,
    PutSchedule,
    RecordFiles,
    RecordLateResult,
    ReleaseClaims,
    RemoveDeployment,
    RemoveSchedules,
    ReportAnomalies,
    ResumeFirings,
    RetryRun,
    RevokeTokens,
    RewriteFiles,
    SetQuota,
    SetStandbys,
    SetVoters,
    StartRun,
    StartRuns,
    encode_command,
)
from graft.engine.records import CHANGES
from graft.member.embedded.engine import Embedded, open_embedded
from graft.plan import Block, Node, Plan, Retry
from graft.plan.actions import PythonAction
from graft.plan.apps import REPLAY, VACANCY_MS, WORKER_LEFT
from graft.plan.deployment import DeclaredSchedule, encode_schedule
from graft.platform.system import SystemClock
from graft.statuses import MAY_STILL_RUN
from graft_dsl import Compiled, compile_file, compile_text
from tests.async_flows import test_children, test_entities, test_expiry, test_parking, test_predictions
from tests.async_flows.sites import Site, probe
from tests.engine import (
    test_backlog,
    test_cache,
    test_named_queues,
    test_peers,
    test_queue_pauses,
    test_ramps,
    test_reclaims,
    test_releases,
    test_threads,
)
from tests.engine.test_deployments import DAILY, HOURLY, NEW, activate, deploy, revision
from tests.engine.test_jobs import job, started
from tests.engine.trigger_scenario import trigger_slots, triggers
from tests.member.cluster.members import led_by_c, open_cluster
from tests.simulators.engine.late_trials import LateJoinTrial
from tests.support.engines import EngineHarness, flow, task
from tests.support.recorded_logs import GOLDEN, replay, write_log
from tests.support.waiting import until

SECONDS: Final = 60.0
HOUR: Final = 3_600_000


@contextmanager
def recorded() -> Iterator[dict[int, bytes]]:
    """Capture the commands that engines in this process apply, by log index."""
    log, apply = dict[int, bytes](), Engine.apply

    def noted(engine: Engine, index: int, command: Any) -> Any:
        log.setdefault(index, encode_command(command))
        return apply(engine, index, command)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Engine, "apply", noted)
        yield log


# Scenarios


async def run(engine: Embedded, flow: Compiled, base: Path, **params: Any) -> str:
    given = parse_params(flow.plan, msgspec.json.encode(params))
    run_id = await engine.start_run(Start(flow.plan, given, base=base))
    await engine.wait_end(run_id)
    return run_id


async def schedules(engine: Embedded, flow: Compiled, base: Path) -> None:
    """Fire, pause, resume and remove a schedule, let old runs expire, then change the clock."""
    engine.host.start_schedules()
    await engine.schedule_operations.declare(flow.plan, flow.schedules, base=base)
    await until(lambda: len(engine.run_ids()) > 1)
    await engine.schedule_operations.pause("tick", "enough", by="ann")
    await engine.wait_end(await engine.schedule_operations.trigger("tick"))
    await engine.schedule_operations.pause("tick", undo=True)
    await engine.schedule_operations.remove(["tick"])
    wall = SystemClock.wall
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(SystemClock, "wall", lambda clock: wall(clock) + HOUR)
        await until(lambda: engine.host.engine.state.meta.clock_offset)


async def backfills(engine: Embedded, flow: Compiled, base: Path) -> None:
    """Release one idempotency key, and queue a backfill under another."""
    for key, release in (("a", False), ("a", True), ("b", False)):
        await engine.receipts.save(key, Receipt("f", "1"), release=release, by="ann")
    await engine.schedule_operations.declare(flow.plan, flow.schedules, base=base)
    run_ids = await engine.schedule_operations.backfill("hourly", [HOUR, 2 * HOUR, 3 * HOUR], 2)
    await engine.receipts.save("b", Receipt("f", "1", b"response"), release=False, by="ann")
    for run_id in run_ids:
        await engine.approve(run_id, "ask")
        await engine.wait_end(run_id)


async def cache(engine: Embedded, flow: Compiled, base: Path) -> None:
    for x in (1, 2, 1):
        await run(engine, flow, base, x=x)
    await engine.uncache()
    await run(engine, flow, base, x=1)


async def hooks(engine: Embedded, flow: Compiled, base: Path) -> None:
    await run(engine, flow, base)
    await until(lambda: not engine.active_hooks())


async def answers(engine: Embedded, flow: Compiled, base: Path) -> None:
    """Exercise an early signal, an approval with a form, and an unanswered wait."""
    run_id = await engine.start_run(Start(flow.plan, {}, base=base))
    await engine.signal(run_id, "paid", {"by": "ann"})
    await until(lambda: engine.step_result(run_id, "ask").status == "waiting")
    await engine.pause(run_id, "lunch", by="ann")
    await engine.unpause(run_id)
    await engine.approve(run_id, "ask", {"cents": 5}, by="bob")
    await engine.wait_end(run_id)


async def doubts(engine: Embedded, flow: Compiled, base: Path) -> None:
    """Resolve an uncertain step, let it be undone, then retry, cancel and remove the run."""
    run_id = await engine.start_run(Start(flow.plan, {}, base=base))
    await until(lambda: engine.step_result(run_id, "pay").status == "uncertain")
    await engine.resolve(run_id, "pay", "did", by="ann")
    await engine.wait_end(run_id)
    await engine.retry(run_id, reason="again")
    await engine.cancel(run_id, reason="no")
    await engine.wait_end(run_id)
    await engine.remove([run_id], "old", by="ann")


async def upgrade(engine: Embedded, flow: Compiled, base: Path) -> None:
    """Upgrade a waiting run."""
    run_id = await engine.start_run(Start(flow.plan, {}, base=base))
    await until(lambda: engine.step_result(run_id, "told").status == "waiting")
    text = (GOLDEN / "features" / "upgrade.toml").read_text().replace("two", "three")
    await engine.upgrade(run_id, compile_text(text, filename="upgrade.toml", base=base).plan, by="ann")
    await engine.signal(run_id, "go")
    await engine.wait_end(run_id)


Scenario = Callable[[Embedded, Compiled, Path], Awaitable[Any]]
ALONE: Final[dict[str, Scenario]] = {
    "schedules": schedules,
    "backfills": backfills,
    "cache": cache,
    "hooks": hooks,
    "state": run,
    "files": run,
    "machines": run,
    "together": run,
    "answers": answers,
    "doubts": doubts,
    "upgrade": upgrade,
}


async def alone(name: str, base: Path) -> None:
    flow = compile_file(GOLDEN / "features" / f"{name}.toml")
    async with open_embedded(base / "data") as engine:
        await ALONE[name](engine, flow, base)


async def members(base: Path) -> None:
    """Kill a busy member, drain another, and remove the dead one."""
    async with open_cluster(base, "abc") as cluster:
        leader = await cluster.leader()
        one, two = (node for node in cluster.running if node is not leader)
        await until(lambda: len(leader.member.host.engine.state.members) == 3)
        wait = "[nodes.a]\nfor_each = [1, 2, 3, 4, 5, 6]\nrun = 'until test -e go; do sleep 0.05; done'\n"
        run_id = await cluster.start(wait, leader)
        state = leader.member.host.engine.state
        await until(lambda: state.attempts.get(one.id))
        await one.kill()
        await until(lambda: not state.members[one.id].live)
        (base / "go").touch()
        await cluster.end(leader, run_id)
        await leader.member.changes.drain(two.id)
        await leader.member.changes.drain(two.id, undo=True)
        await leader.member.changes.remove(one.id)
        await until(lambda: one.id not in state.members)


async def home(base: Path) -> None:
    """Run a chain on a leader whose name does not sort first."""
    async with led_by_c(base) as cluster:
        flow = "[nodes.a]\nrun = 'true'\n[nodes.b]\nneeds = ['a']\nrun = 'true'\n"
        await cluster.end(cluster["c"], await cluster.start(flow, cluster["c"]))


async def orphans(base: Path) -> None:
    """Lose a `once` step with its member, and rerun it only after the member restarts."""
    async with led_by_c(base) as cluster:
        leader, victim = cluster["c"], cluster["a"]
        state = leader.member.host.engine.state
        await until(lambda: sum(bool(member.origin) for member in state.members.values()) == 3)
        flow = "[nodes.a]\nfor_each = [1, 2, 3]\nrun = 'until test -e go; do sleep 0.05; done'\n"
        run_id = await cluster.start(f"{flow}effect = 'once'\ncheck.run = 'false'", leader)
        await until(lambda: state.attempts.get(victim.id))
        await victim.kill()
        (base / "go").touch()
        await until(lambda: any(step.reason.startswith(MAY_STILL_RUN) for step in state.steps.values()))
        await victim.restart()
        await until(lambda: not state.meta.unconfirmed)
        await cluster.end(leader, run_id)


async def tokens(base: Path) -> None:
    """Let one token expire, revoke another with its session, and leave a third."""
    await trio.lowlevel.checkpoint()
    harness = EngineHarness()
    harness.apply(AddToken("a", "token:old", ("viewer",), 1, 2))
    harness.apply(AddToken("b", "token:ci", ("author",), 2, 9))
    harness.apply(AddToken("c", "token:ci", ("author",), 3, 9, is_session=True, parent="b"))
    harness.apply(AddToken("d", "token:ci", ("author",), 4, 9, "ann"))
    harness.apply(RevokeTokens(("b",)))


async def jobs(base: Path) -> None:
    """Hand a job over, lose track of it and receive a late outcome, while another job stays live."""
    await trio.lowlevel.checkpoint()
    harness = started(job(), job("other"))
    key = harness.step.job
    harness.join("b")
    harness.down("a")
    harness.doubt()
    harness.end()
    harness.apply(ForgetJobs((key,)))


async def deployments(base: Path) -> None:
    """Deploy and remove a flow, then deploy two versions and roll back."""
    await trio.lowlevel.checkpoint()
    harness = EngineHarness()
    deploy(harness, NEW)
    harness.apply(RemoveDeployment("flow", revision(harness)))
    deploy(harness, schedules=(DAILY,), retention=(3, 0))
    deploy(harness, NEW, schedules=(HOURLY,))
    activate(harness, 1)


async def log_chunks(base: Path) -> None:
    """Archive the logs of a run, and ignore those of a removed run and of another with the same id."""
    await trio.lowlevel.checkpoint()
    harness = started(job())
    run = harness.state.runs[1]
    harness.end()
    harness.apply(AddLogChunks(((run.id, run.no, b"{}"), (run.id, run.no + 1, b"{}"), ("removed", 9, b"{}"))))


async def carried_files(base: Path) -> None:
    """Record an entry and a repeated warning, and ignore the entries of a stale and of a finished attempt."""
    await trio.lowlevel.checkpoint()
    harness = started(job())
    run = harness.state.runs[1]
    key = (1, 0, 0)
    token = harness.state.steps[key].token
    harness.apply(RecordFiles(key, token, b"{}", 3, "warning"))
    harness.apply(RecordFiles(key, token, warning="warning"))
    harness.apply(RecordFiles(key, token + 1, b"{}", 5))
    harness.end()
    harness.apply(RecordFiles(key, token, b"{}", 7))
    assert (run.file_changes, run.carried_bytes, run.file_warnings) == (1, 3, ("warning",))


async def final_files(base: Path) -> None:
    """Release a run's files in two batches, and reject those that are early, repeated, or overtaken by a retry."""
    await trio.lowlevel.checkpoint()
    harness = started(job())
    run = harness.state.runs[1]
    key = (1, 0, 0)
    entry = b'{"sha256":"%b","kept":true}' % (b"0" * 64)
    harness.apply(RecordFiles(key, harness.state.steps[key].token, entry, 9))
    assert harness.apply(RewriteFiles(1, 1, 0, size=0)).refused
    harness.end()
    assert harness.state.meta.final_file_bytes == 9
    assert not harness.apply(RewriteFiles(1, 1, 0, ((0, entry),))).refused
    assert harness.apply(RewriteFiles(1, 1, 0, size=0)).refused
    assert not harness.apply(RewriteFiles(1, 1, 1, size=4)).refused
    assert harness.state.meta.final_file_bytes == 4
    harness.apply(RetryRun(1, 0, 0))
    assert harness.apply(RewriteFiles(1, 1, 2, size=0)).refused
    harness.apply(StartRun("heir", run.plan, b"{}", files=InheritedFiles((entry,), 4, "warning")))
    assert (harness.state.meta.final_file_bytes, harness.state.runs[2].earlier_changes) == (0, 1)


async def accounting(base: Path) -> None:
    """Repeat an audit batch, expire an entry, and audit two starts of which a quota rejects the second."""
    await trio.lowlevel.checkpoint()
    harness = started(job())
    for _ in range(2):
        harness.apply(AppendAudit(CHANGES, ('{"text":"é\\n","at":1.5}'.encode(), b"{}"), 2, "a", 1))
    harness.apply(SetQuota("default", 2))
    for run_id in ("second", "third"):
        harness.apply(StartRun(run_id, harness.state.runs[1].plan, b"{}", started_by="ann", audit=(b"{}", 2)))


async def merged_starts(base: Path) -> None:
    """Start runs in one entry, of which one is a repetition and one exceeds a quota."""
    await trio.lowlevel.checkpoint()
    shop = test_backlog.Shop(slots=1)
    shop.apply(SetQuota("default", 3))
    starts = [StartRun(run_id, shop.plan, b"{}", test_backlog.BASE, audit=(b"{}", 2)) for run_id in "abacd"]
    shop.apply(StartRuns(tuple(map(encode_command, starts)), **shop.stamp()))
    shop.work()
    assert len(shop.ended) == 3


async def quorum(base: Path) -> None:
    """Lose two voters with one step, which then waits for the second."""
    await trio.lowlevel.checkpoint()
    harness = EngineHarness()
    for member in "abc":
        harness.register(member)
    harness.apply(SetVoters(("a", "b", "c")))
    harness.start(flow(task("load")))
    harness.down("a")
    harness.register("a")
    harness.down("b")
    harness.timers(59_999)
    harness.timers(1)


async def standbys(base: Path) -> None:
    """Queue a run while the only member is a standby, then promote the member."""
    await trio.lowlevel.checkpoint()
    harness = started(job())
    harness.apply(SetStandbys((*harness.state.members, "joining")))
    harness.apply(StartRun("second", harness.state.runs[1].plan, b"{}"))
    harness.apply(SetStandbys(("joining",)))


async def hits(base: Path) -> None:
    """Finish a queued step with a hit, and ignore a repeated hit and those of a running step and of a paused run."""
    await trio.lowlevel.checkpoint()
    harness = test_cache.queued_steps()
    command = test_cache.hits_for(harness, 0, 1)
    assert [harness.apply(command).result, harness.apply(command).result] == [[1], []]
    harness.pause()
    assert harness.apply(test_cache.hits_for(harness, 2)).result == []
    harness.unpause()
    harness.apply(test_cache.hits_for(harness, 2))
    harness.settle((1, 0, 0))


async def dynamic_schedules(base: Path) -> None:
    """Create a schedule, replace it, ignore a delayed duplicate of the creation, and remove it."""
    await trio.lowlevel.checkpoint()
    harness = EngineHarness()
    harness.register("a")
    daily, hourly = (b'{"name":"report:7","cron":"@%b"}' % period for period in (b"daily", b"hourly"))
    for command in (PutSchedule("report", daily), PutSchedule("report", hourly, daily), PutSchedule("report", daily)):
        harness.apply(command)
    assert harness.engine.state.schedules["report:7"].rule == hourly
    harness.apply(PutSchedule("report", daily.replace(b":7", b":8")))
    harness.apply(RemoveSchedules(("report:7",)))


async def costs(base: Path) -> None:
    """Place a step in the leader's region, lose it there, and finish it on the cheaper of the other members."""
    await trio.lowlevel.checkpoint()
    harness = EngineHarness()
    for member, price in (("a", 7_000_000), ("b", 300_000), ("c", 300_000)):
        harness.register(member, region=member, hourly_cost=price)
    harness.apply(AnnounceLeader("c"))
    harness.start(flow(task("work")))
    harness.timers(1234)
    harness.down("c")
    harness.timers(4321)
    harness.settle(harness.key("work"))


async def anomalies(base: Path) -> None:
    """Report an anomaly of a live run, and again with a second one after it has finished."""
    await trio.lowlevel.checkpoint()
    harness = EngineHarness()
    harness.register()
    harness.start(Plan("flow", (Block("flow", "flow", (task("a"),)),), hooks=(task("anomaly"),)))
    plan = harness.engine.state.runs[1].plan
    harness.apply(ReportAnomalies(1, 1, plan, ((7, b"{}"),), False))
    harness.settle((1, 0, 0), "succeeded")
    harness.apply(ReportAnomalies(1, 1, plan, ((7, b"{}"), (8, b"{}")), True))


async def claims(base: Path) -> None:
    """Release a claim, at first too early."""
    await trio.lowlevel.checkpoint()
    harness = started(job())
    harness.apply(ClaimBlobs((b"claim:a", b"claim:b")))
    for before in (1, 1 << 60):
        harness.apply(ReleaseClaims((b"claim:a",), before))


async def failover(base: Path) -> None:
    """Force a failover during a job, then clear the run and resume its schedule."""
    await trio.lowlevel.checkpoint()
    harness = started(job(), job("later", needs=("pay",)))
    deploy(harness, schedules=(DAILY,))
    harness.apply(ForceFailover())
    harness.join("b")
    harness.end()
    harness.apply(ClearRun(1))
    harness.apply(ResumeFirings())


async def key_choice(base: Path) -> None:
    """Force a failover under an async flow that has a buffered signal, and choose its keys three times."""
    await trio.lowlevel.checkpoint()
    harness = EngineHarness()
    harness.register("a")
    harness.start(flow(Node("flow", PythonAction("flows:main", role="flow"))))
    harness.signal("deposit", "1")
    harness.apply(ForceFailover())
    harness.apply(ChooseKeys(1, "old"))
    harness.signal("deposit", "2")
    assert harness.apply(ChooseKeys(1, "new")).refused
    harness.apply(ChooseKeys(1, "new", may_change=True))
    assert len(harness.engine.state.runs[1].key_choice.earlier) == 2


async def dismissal(base: Path) -> None:
    """Dismiss a failed run twice, retry it, and refuse a late dismissal of its first failure."""
    await trio.lowlevel.checkpoint()
    harness = EngineHarness()
    harness.register("a")
    harness.start(flow(task("work")))
    harness.settle(harness.key("work"), "failed")
    assert not harness.apply(DismissRun(1, 1, "by ann")).refused
    assert not harness.apply(DismissRun(1, 1, "by bob")).refused
    harness.retry()
    harness.settle(harness.key("work"), "failed")
    assert harness.apply(DismissRun(1, 1, "by ann")).refused
    assert not harness.apply(DismissRun(1, 2, "by bob")).refused


async def late_results(base: Path) -> None:
    """Delay the negative check of a lost `once` attempt, cancel its run, record its result, and retry the run."""
    await trio.lowlevel.checkpoint()
    shop, attempt = test_releases.paying(check=test_releases.CHECK, trust_check=True, check_delay_ms=5000)
    test_releases.lose_worker(shop)
    shop.settle(min(shop.attempts), "skipped")
    shop.cancel()
    shop.apply(RecordLateResult("shop", attempt, b"7", **shop.stamp()))
    shop.retry()


async def threads(base: Path) -> None:
    """Hold a retry for an abandoned thread, renew the hold, cancel the run, and release its undo."""
    await trio.lowlevel.checkpoint()
    shop, attempt = test_threads.booking(test_threads.RETRY | test_threads.UNDO)
    test_threads.time_out(shop, attempt)
    test_threads.renew(shop)
    shop.cancel()
    test_releases.confirm(shop, attempt)


async def reclaims(base: Path) -> None:
    """Reclaim an attempt after its grace period, and again within the one that follows a restart of its member."""
    await trio.lowlevel.checkpoint()
    site = test_reclaims.Site()
    site.expire()
    assert site.reclaim() is None
    site.register("a")
    assert site.reclaim(epoch=2) is None


async def releases(base: Path) -> None:
    """Claim, lose and confirm a `once` attempt, park its run on a new release, roll that back, and move the run."""
    await trio.lowlevel.checkpoint()
    shop, attempt = test_releases.paying(check=test_releases.CHECK)
    test_releases.lose_worker(shop)
    shop.apply(ConfirmEnded("shop", (attempt,), **shop.stamp()))
    shop.connect("B")
    shop.leave("A")
    shop.end("check", "lost", WORKER_LEFT)
    shop.end("check", "failed", REPLAY)
    shop.connect("A")
    shop.leave("B")
    shop.timers(VACANCY_MS)
    assert shop.current == "A"
    shop.connect("C")
    shop.apply(MoveRun(1, **shop.stamp()))
    assert shop.state.runs[1].base == "app:shop/C"


async def backlog(base: Path) -> None:
    """Shelve a parent and its child, and runs with a key or a delay. Wake all but the last few."""
    await trio.lowlevel.checkpoint()
    shop = test_backlog.family()
    shop.fill(12, test_backlog.KEYED, tenant="acme")
    shop.fill(12, test_backlog.JOB, delay_ms=test_backlog.HOUR)
    shop.signal("go", "m", run=2)
    shop.work()
    shop.connect(0)
    shop.sleep(test_backlog.HOUR)
    assert shop.state.lanes


async def named_queues(base: Path) -> None:
    """Serve the default queue past a backlog of another, then share that backlog between two groups of workers."""
    await trio.lowlevel.checkpoint()
    group = test_named_queues.group
    shop = test_backlog.Shop()
    test_named_queues.offer(shop, {group("default"): 1})
    shop.fill(12, test_named_queues.MAIL)
    shop.fill(2)
    shop.work()
    assert len(shop.ended) == 2
    test_named_queues.offer(shop, {group(): 1, group("mail"): 1})
    shop.work(until=lambda: len(shop.ended) == 5)
    assert test_named_queues.running(shop) == {("send", group()): 1, ("send", group("mail")): 1}


async def ramps(base: Path) -> None:
    """Ramp a candidate, let its runs outwait its workers, make it current, and roll it back."""
    await trio.lowlevel.checkpoint()
    shop = test_ramps.ramping(50)
    test_ramps.start_many(shop, 6)
    shop.leave("B")
    for key in list(shop.attempts):
        shop.settle(key)
    shop.timers(test_ramps.VACANCY_MS)
    shop.connect("B")
    for release in ("B", "A"):
        assert test_ramps.choose(shop, release) is None
        test_ramps.start(shop, f"on-{release}", "B")
    while shop.attempts:
        shop.settle(next(iter(shop.attempts)))


async def late_hooks(base: Path) -> None:
    """Report a run, an incomplete value and missed times, of which the last have to wait for the next alert."""
    await trio.lowlevel.checkpoint()
    trial = LateJoinTrial(0)
    harness = trial.harness
    harness.finish(harness.begin("orders", "mon"))
    harness.lateness.expect_value("report", "day=mon, shop=a", harness.wall, trial.AFTER_MS)
    harness.begin("report", "sun")
    harness.timers(trial.AFTER_MS)
    rule = encode_schedule(DeclaredSchedule("daily", "@daily"))
    harness.apply(PutSchedule("report", rule, **harness.stamp()))
    missed = {"reason": "missed", "missed_times": (harness.wall + 1,)}
    harness.apply(FireSchedule("daily", harness.wall + 2, harness.plans["report"], **missed))
    for _ in range(4):
        harness.timers(trial.AFTER_MS + 1)
    assert harness.lateness.seen.keys() >= {"late run", "late value", "missed time"}


async def queue_pauses(base: Path) -> None:
    """Pause two queues, retry a task in one, shelve parallel steps behind it, and resume the other."""
    await trio.lowlevel.checkpoint()
    shop = test_backlog.Shop(flow(task("send", queue="mail", retry=Retry(attempts=2))), slots=1)
    shop.fill(1)
    test_queue_pauses.set_paused(shop)
    test_queue_pauses.set_paused(shop, "default")
    shop.settle(next(iter(shop.attempts)), "failed")
    shop.sleep(HOUR)
    shop.fill(10, flow(task("first", queue="mail"), task("second", queue="mail")))
    shop.fill(2, test_backlog.JOB)
    test_queue_pauses.set_paused(shop, "default", paused=False)
    shop.work()
    assert len(shop.ended) == 2
    assert any(lane.extra_steps for lane in shop.state.lanes.values())


def task_plan(**options: Any) -> Plan:
    plan = flow(task("send", **options))
    outputs = ("dict", (("const", "result"), ("var", "send.out")))
    return evolve(plan, blocks=(evolve(plan.root, is_task=True, outputs=outputs),))


async def task_runs(base: Path) -> None:
    """Give queued tasks the queue and the timeouts of a new release, and end one in the entry of its result."""
    await trio.lowlevel.checkpoint()
    shop = test_backlog.Shop(task_plan())
    shop.fill(3)
    shop.plan = shop.add_plan(task_plan(queue="mail", total_timeout_ms=2 * HOUR, queue_timeout_ms=HOUR))
    shop.connect(1, "B")
    shop.lead()
    (key,) = shop.attempts
    assert shop.state.runs[key[0]].plan == shop.plan
    shop.settle(key, value=b"7")
    assert shop.ended == {"r1": "succeeded"}


async def peers(base: Path) -> None:
    """Start and await a run with an alias, close a signal, and refuse a second start and a late signal."""
    await trio.lowlevel.checkpoint()
    runs = test_peers.Runs()
    runs.begin(test_peers.start_call("run"), test_peers.call("close", "close", signal="item"))
    runs.apply(runs.starting(alias="one", message=FirstSignal("m1", "item", b"1", "sent")))
    assert runs.start_aliased("second", "m2")[0]
    runs.settle((2, 0, 0))
    runs.apply(runs.command(was_done=True, peer=runs.step().peer, value=b"{}"))
    runs.activate()
    assert runs.signal("item", "late").refused


async def streams(base: Path) -> None:
    """Ignore a repeated and a stale batch of chunks, reset those of a lost attempt, and start a run with a request."""
    await trio.lowlevel.checkpoint()
    harness = EngineHarness()
    harness.register("a")
    harness.start(flow(task("work")))
    key = harness.key("work")
    batch = ChunkBatch(*key, harness.engine.state.steps[key].token, 0, 2, "work", b'["a","b"]')
    harness.apply(AppendChunks((batch, batch)))
    harness.register("b")
    harness.down("a")
    harness.apply(AppendChunks((batch, batch._replace(token=harness.engine.state.steps[key].token))))
    assert harness.engine.state.runs[1].streamed == 5
    first = FirstSignal("request:1", "request:ask", b"7", "sent")
    harness.apply(StartRun("second", harness.engine.state.runs[1].plan, b"{}", first_signal=first))


async def expiry(base: Path) -> None:
    """Restart an async flow after a request and a sub-flow that emits, and let that history expire."""
    async with open_cluster(base, "a", files=base / "files") as cluster:
        site = Site(cluster, base)
        await site.ready()
        await site.start(test_expiry.desk)
        await test_expiry.serve(site, "hello")
        await test_expiry.expire(site)


async def predictions(base: Path) -> None:
    """Record the results of a chain of awaits together with their activations, the last of which returns."""
    async with open_cluster(base, "a", files=base / "files") as cluster:
        site = Site(cluster, base)
        await site.ready()
        probe.reset()
        with mock.patch("graft.worker.continuations.HOLD_SECONDS", SECONDS):
            await site.run(test_predictions.chain, length=3)


async def parking(base: Path) -> None:
    """Park an entity, reject the request, and retry it after the next request has parked it again."""
    async with open_cluster(base, "a", files=base / "files") as cluster:
        site = Site(cluster, base)
        await site.ready()
        probe.reset()
        item = await test_parking.park_stock(site)
        await site.runs.reject("r", item.message_path)
        await test_parking.parked(site)
        probe.values["is_down"] = False
        await site.runs.retry("r")
        assert await test_parking.reply(site, "c") == 1


async def handover(base: Path) -> None:
    """Pass an unread signal to the next run of an alias."""
    async with open_cluster(base, "a", files=base / "files") as cluster:
        site = Site(cluster, base)
        await site.ready()
        probe.reset()
        for number in range(2):
            await test_entities.send(site, test_entities.reads_one, number)
        probe.open("go")
        await test_entities.idle(site)
        assert test_entities.numbers_read() == [0, 1]


async def joint_retries(base: Path) -> None:
    """Retry a run together with the failed child that it awaits."""
    async with open_cluster(base, "a", files=base / "files") as cluster:
        site = Site(cluster, base)
        await site.ready()
        probe.reset()
        await site.fail(test_children.order)
        probe.open("fixed")
        await site.runs.retry("r")
        assert await site.result() == ["booked", "shipped"]


TOGETHER: Final = {
    "backlog": backlog,
    "handover": handover,
    "hits": hits,
    "dynamic_schedules": dynamic_schedules,
    "joint_retries": joint_retries,
    "parking": parking,
    "predictions": predictions,
    "expiry": expiry,
    "failover": failover,
    "key_choice": key_choice,
    "dismissal": dismissal,
    "late_hooks": late_hooks,
    "late_results": late_results,
    "reclaims": reclaims,
    "claims": claims,
    "named_queues": named_queues,
    "queue_pauses": queue_pauses,
    "ramps": ramps,
    "task_runs": task_runs,
    "peers": peers,
    "releases": releases,
    "streams": streams,
    "costs": costs,
    "accounting": accounting,
    "anomalies": anomalies,
    "deployments": deployments,
    "jobs": jobs,
    "standbys": standbys,
    "quorum": quorum,
    "log_chunks": log_chunks,
    "carried_files": carried_files,
    "final_files": final_files,
    "members": members,
    "merged_starts": merged_starts,
    "threads": threads,
    "tokens": tokens,
    "home": home,
    "orphans": orphans,
    "trigger_slots": trigger_slots,
    "triggers": triggers,
}


async def scenario(name: str, base: Path) -> None:
    with trio.fail_after(SECONDS):
        await (TOGETHER[name](base) if name in TOGETHER else alone(name, base))


def main(name: str, *command: str) -> None:
    path = GOLDEN / ("examples" if command else "features") / f"{name}.log"
    if path.exists():
        raise SystemExit(f"{path} is there already: give the new log another name")
    with tempfile.TemporaryDirectory() as directory, recorded() as log:
        if command:
            graft(["run", *command, "--data", directory])
        else:
            trio.run(scenario, name, Path(directory))
    commands = [data for _, data in sorted(log.items())]
    write_log(path, commands)
    count, state = replay(commands)
    print(f'    "{name}": ({count}, "{state}"),')


if __name__ == "__main__":
    main(*sys.argv[1:])
