"""Automatic pruning of finished runs by the leader."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

import pytest
import trio

from graft.api.deployments import Deploy
from graft.api.starts import Start
from graft.engine.commands import CLUSTER_VERSION, FireSchedule, RegisterPlan, SetSchedules
from graft.errors import UnknownRun, UsageError
from graft.member.embedded.engine import Embedded, open_embedded
from graft.observability.audit import AUDIT_FILE
from graft.plan import Plan, encode
from graft.plan.deployment import DeclaredSchedule, RunRetention, encode_schedule
from graft.service.maintenance.retention import Pruner
from graft.worker.logs.store import LogStore
from graft_dsl import compile_file, compile_text
from tests.apps.attached import open_standalone
from tests.member.cluster.members import open_cluster
from tests.support.steady_clock import steady_clock  # noqa: F401
from tests.support.waiting import pause, until

DAY_MS = 86_400_000


def plan(base: Path, name: str = "f", step: str = "value = 1") -> Plan:
    return compile_text(f"name = '{name}'\n[nodes.a]\n{step}", filename="flow.toml", base=base).plan


async def end(engine: Embedded, flow: Plan, run_id: str, retention: RunRetention | None = None) -> None:
    await engine.start_run(Start(flow, {}, base=Path("/"), run_id=run_id, retention=retention))
    await engine.wait_end(run_id)


async def test_newest_runs_are_kept_and_failures_counted_separately(tmp_path: Path) -> None:
    good, bad = plan(tmp_path), plan(tmp_path, step="fail = 'no'")
    with trio.fail_after(60):
        async with open_embedded(tmp_path / "data") as engine:
            await end(engine, bad, "bad", RunRetention(keep=2))
            for number in range(4):
                await end(engine, good, f"good{number}")
            await end(engine, plan(tmp_path, "other"), "other")
            await engine.start_run(Start(plan(tmp_path, step="sleep = '1h'"), {}, base=tmp_path, run_id="live"))
            pruner = Pruner(engine.host)
            await pruner.prune()
            assert engine.run_ids() == ["live", "other", "good3", "good2", "bad"]
            # The default applies only to flows without their own policy.
            pruner.default = RunRetention(age_ms=1)
            await pause(0.01)
            await pruner.prune()
            assert engine.run_ids() == ["live", "good3", "good2", "bad"]
            await engine.cancel("live")


async def test_late_hooks_without_a_run_follow_their_flow_and_are_counted_separately(tmp_path):
    flow = plan(tmp_path, step="value = 1\n[on.late]\nafter = '1ms'\nrun = 'true'")
    with trio.fail_after(60):
        async with open_embedded(tmp_path / "data") as engine:
            host = engine.host
            await end(engine, plan(tmp_path), "run", RunRetention(keep=1))
            hash = (await host.propose(RegisterPlan(encode(flow), **host.stamp()))).result
            rules = (encode_schedule(DeclaredSchedule("f", "@yearly")),)
            await host.propose(SetSchedules(hash, str(tmp_path), rules, **host.stamp()))
            for hook in ("f.on.late-2", "f.on.late-3"):
                time = host.engine.state.schedules["f"].last_time + 1
                await host.propose(FireSchedule("f", time, hash, reason="missed", **host.stamp()))
                await until(lambda hook=hook: host.view.run_no(hook))
                await engine.wait_end(hook)
                assert host.view.run_by_id(hook).status == "succeeded"
            await Pruner(host).prune()
            assert engine.run_ids() == ["f.on.late-3", "run"]


@pytest.mark.parametrize("deployed", [RunRetention(age_ms=DAY_MS), RunRetention()])
async def test_only_a_version_changes_the_policy_of_a_deployed_flow(tmp_path, deployed):
    live, trial = plan(tmp_path), plan(tmp_path, step="value = 2")
    async with open_embedded(tmp_path / "data") as engine:
        await engine.deployment_operations.deploy(Deploy(live, "/", retention=deployed), "")
        await end(engine, live, "january")
        await end(engine, trial, "trial", RunRetention(keep=1))
        with pytest.raises(UsageError, match="the flow is deployed"):
            await engine.schedule_operations.declare(trial, [], base="/", retention=RunRetention(keep=1))
        await Pruner(engine.host).prune()
        assert engine.run_ids() == ["trial", "january"]
        await engine.deployment_operations.deploy(Deploy(trial, "/", retention=RunRetention(keep=1)), "")
        await Pruner(engine.host).prune()
        assert engine.run_ids() == ["trial"]


async def test_a_batch_of_finished_runs_is_pruned_without_waiting_for_the_timer(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("graft.service.maintenance.retention.INTERVAL_SECONDS", 3600)
    monkeypatch.setattr("graft.service.maintenance.retention.REMOVAL_BATCH_SIZE", 5)
    monkeypatch.setattr("graft.service.maintenance.retention.GRACE_MS", 0)
    flow = plan(tmp_path)
    async with open_embedded(tmp_path / "data") as engine:
        for number in range(30):
            await end(engine, flow, f"r{number}", RunRetention(keep=1))
        await until(lambda: len(engine.run_ids()) <= 1 + 5)


async def test_a_new_policy_ends_the_long_wait_after_a_slow_scan(tmp_path, monkeypatch):
    monkeypatch.setattr("graft.service.maintenance.retention.INTERVAL_SECONDS", 0.01)
    monkeypatch.setattr("graft.service.maintenance.retention.IDLE_FACTOR", 1e15)
    monkeypatch.setattr("graft.service.maintenance.retention.GRACE_MS", 0)
    async with open_embedded(tmp_path / "data") as engine:
        for run_id in ("old", "new"):
            await end(engine, plan(tmp_path), run_id)
        sleeps = plan(tmp_path, step="sleep = '1h'")
        await engine.start_run(Start(sleeps, {}, tmp_path, "live", retention=RunRetention(keep=1)))
        await until(lambda: engine.run_ids() == ["live", "new"])
        await engine.cancel("live")


async def test_a_removal_does_not_list_the_logs_of_all_runs(tmp_path, monkeypatch):
    calls = []
    monkeypatch.setattr(LogStore, "run_ids", lambda logs: calls.append("list") or [f"kept{n}" for n in range(100)])
    monkeypatch.setattr(LogStore, "clear_aside", lambda logs: calls.append("clear"))
    async with open_embedded(tmp_path / "data") as engine:
        await until(lambda: "clear" in calls)
        for run_id in ("old", "new"):
            await end(engine, plan(tmp_path), run_id, RunRetention(keep=1))
        calls.clear()
        await Pruner(engine.host).prune()
        await until(lambda: "clear" in calls)
    assert "list" not in calls


async def test_concurrent_callers_read_their_results_before_the_runs_expire(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("graft.service.maintenance.retention.REMOVAL_BATCH_SIZE", 5)
    monkeypatch.setattr("graft.service.maintenance.retention.GRACE_MS", DAY_MS)
    flow, run_ids = plan(tmp_path), [f"r{number}" for number in range(30)]
    async with open_embedded(tmp_path / "data") as engine:
        for run_id in run_ids:
            await end(engine, flow, run_id, RunRetention(keep=1))
        assert {(await engine.wait(run_id)).status for run_id in run_ids} == {"succeeded"}


async def test_a_run_that_finishes_before_the_pruner_starts_gets_its_grace(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("graft.service.maintenance.retention.GRACE_MS", DAY_MS)
    async with open_embedded(tmp_path / "data") as engine:
        pruner = Pruner(engine.host)
        engine.host.skip_time(1000)
        for run_id in ("first", "second"):
            await end(engine, plan(tmp_path), run_id, RunRetention(keep=1))
        with trio.CancelScope() as scope:

            async def stop(*_: object) -> None:
                scope.cancel()
                await trio.sleep_forever()

            monkeypatch.setattr(pruner, "_wait_for_next_pass", stop)
            await pruner.lead()
        assert (await engine.wait("first")).status == "succeeded"


@pytest.mark.release
@pytest.mark.slow
async def test_sweeping_keeps_up_with_many_concurrent_callers(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("graft.service.maintenance.retention.GRACE_MS", 0)
    flow, backlogs = plan(tmp_path), []

    async def call(caller: int) -> None:
        for number in range(8):
            with suppress(UnknownRun):  # with no grace period, it may be gone before the wait begins
                await end(engine, flow, f"r{caller}-{number}", RunRetention(keep=1))
            backlogs.append(len(engine.host.engine.state.removed))

    async with open_embedded(tmp_path / "data") as engine, trio.open_nursery() as nursery:
        for caller in range(200):
            nursery.start_soon(call, caller)
    assert 0 < max(backlogs) <= 800


async def test_the_log_counts_removed_runs_and_the_audit_file_names_them(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with open_embedded(tmp_path / "data") as engine:
        for run_id in ("f1", "f2", "f3", "g1", "g2"):
            await end(engine, plan(tmp_path, run_id[0]), run_id, RunRetention(keep=1))
        with caplog.at_level("INFO", "graft.audit"):
            await Pruner(engine.host).prune()
    assert caplog.messages == ["removed by retention: 2 of f, 1 of g"]
    assert "(g1, f2, f1)" in (tmp_path / "data" / AUDIT_FILE).read_text()


async def test_run_expires_by_age(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    flow = plan(tmp_path)
    with trio.fail_after(60):
        async with open_embedded(tmp_path / "data") as engine:
            await end(engine, flow, "old", RunRetention(age_ms=DAY_MS))
            time, pruner = engine.host.orchestrator.time, Pruner(engine.host)
            now = time.clock()
            monkeypatch.setattr(time, "clock", lambda: now + DAY_MS - 60_000)
            await pruner.prune()
            assert engine.run_ids() == ["old"]
            monkeypatch.setattr(time, "clock", lambda: now + DAY_MS + 60_000)
            await pruner.prune()
            assert engine.run_ids() == []


async def test_latest_policy_wins_and_is_removed_with_the_last_run(tmp_path: Path) -> None:
    flow = plan(tmp_path)
    with trio.fail_after(60):
        async with open_embedded(tmp_path / "data") as engine:
            state = engine.host.engine.state
            await end(engine, flow, "a", RunRetention(keep=5))
            await end(engine, flow, "b")  # from a client unaware of retention
            assert state.retentions["f"].keep == 5
            await end(engine, flow, "c", RunRetention(keep=1))
            await Pruner(engine.host).prune()
            assert engine.run_ids() == ["c"]
            await end(engine, flow, "d", RunRetention())
            assert not state.retentions
            await end(engine, flow, "e", RunRetention(keep=9))
            await engine.remove(["c", "d", "e"])
            await until(lambda: not state.retentions)


@pytest.mark.release
async def test_expired_runs_and_logs_are_pruned_after_a_restart(tmp_path: Path) -> None:
    data = tmp_path / "data"
    with trio.fail_after(60):
        async with open_embedded(data) as engine:
            for run_id in ("a", "b"):
                await end(engine, plan(tmp_path, step="run = 'echo hello'"), run_id, RunRetention(keep=1))
        async with open_embedded(data) as engine:
            await until(lambda: engine.run_ids() == ["b"])
            await until(lambda: not engine.host.engine.state.removed)
            await until(lambda: LogStore(data / "logs").run_ids() == ["b"])


@pytest.mark.release
async def test_pruning_during_starts_and_snapshot_installation(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("graft.service.maintenance.retention.INTERVAL_SECONDS", 3600)  # only the test prunes
    monkeypatch.setattr("graft.service.maintenance.retention.Pruner.run_finished", lambda self, number: None)
    flow, keep = plan(tmp_path), RunRetention(keep=3)
    async with open_cluster(tmp_path, "abc") as cluster:
        leader = await cluster.leader()
        # a new cluster reaches this version automatically
        await until(lambda: leader.member.host.driver.version == CLUSTER_VERSION)
        runs, behind = leader.member.runs, next(node for node in cluster.running if node is not leader)
        await behind.kill()
        for number in range(250):
            await runs.start_run(Start(flow, {}, base=tmp_path, run_id=f"r{number}", retention=keep))
        for number in range(250):
            await runs.wait_end(f"r{number}")
        await leader.cut_log()

        async def go_on() -> None:
            for number in range(250, 300):
                await runs.start_run(Start(flow, {}, base=tmp_path, run_id=f"r{number}", retention=keep))
                await runs.wait_end(f"r{number}")

        async with trio.open_nursery() as nursery:
            nursery.start_soon(go_on)
            nursery.start_soon(behind.restart)
            nursery.start_soon(leader.member.pruner.prune)
        await leader.member.pruner.prune()
        await until(lambda: behind.member.host.snapshots_installed)
        await until(lambda: all(node.member.runs.run_ids() == ["r299", "r298", "r297"] for node in cluster.running))
        await cluster.settled()


def test_retention_is_not_part_of_the_plan(tmp_path: Path) -> None:
    text = "retention = { keep = 100, age = '30d' }\n[nodes.a]\nvalue = 1"
    compiled = compile_text(text, filename="f.toml", base=tmp_path)
    assert compiled.retention == RunRetention(100, 30 * DAY_MS)
    assert compiled.plan == compile_text(text.partition("\n")[2], filename="f.toml", base=tmp_path).plan


async def test_removing_the_runs_of_an_old_plan_does_not_scan_the_newer_runs_each_time(tmp_path, monkeypatch):
    async with open_embedded(tmp_path / "data") as engine:
        for number in range(3):
            await end(engine, plan(tmp_path), f"old{number}")
        for number in range(5):
            await end(engine, plan(tmp_path, step="value = 2"), f"new{number}")
        await engine.remove(["old0"])
        await until(lambda: engine._sweeper._plan_users)
        view, scanned = engine.host.view, []
        heads = view.heads
        monkeypatch.setattr(view, "heads", lambda: (scanned.append(head.id) or head for head in heads()))
        await engine.remove(["old1"])
        assert "new0" not in scanned
        await engine.remove(["old2"])
        await until(lambda: len(view.scan("plans")) == 1)


async def test_a_run_with_a_generated_id_is_kept_while_its_start_may_be_resent(tmp_path, monkeypatch):
    async with open_standalone(tmp_path) as member:
        engine = member.engine
        for run_id in ("generated", "chosen", "newest"):
            options = {"retention": RunRetention(keep=1), "is_id_generated": run_id == "generated"}
            await member.client.start_run(Start(plan(tmp_path), {}, tmp_path, run_id, **options))
            await engine.wait_end(run_id)
        now = (await member.client.summary("generated")).started_at
        monkeypatch.setattr(engine.host.orchestrator.time, "clock", lambda: now)
        pruner = Pruner(engine.host)
        await pruner.prune()
        assert engine.run_ids() == ["newest", "generated"]
        now += DAY_MS
        await pruner.prune()
        assert engine.run_ids() == ["newest"]


def unnamed_plans(tmp_path: Path) -> list[Plan]:
    """Return the plans of `api/flow.toml` and `web/flow.toml`, and one without a path, as from an older client."""
    files = [tmp_path / service / "flow.toml" for service in ("api", "web")]
    for file in files:
        file.parent.mkdir()
        file.write_text("nodes.a.value = 1")
    return [*(compile_file(file).plan for file in files), compile_text("nodes.a.value = 1").plan]


async def test_unnamed_flows_have_their_own_policies(tmp_path: Path) -> None:
    api, web, old = unnamed_plans(tmp_path)
    async with open_embedded(tmp_path / "data") as engine:
        await end(engine, old, "old", RunRetention(keep=1))
        for number in range(3):
            await end(engine, api, f"api{number}", RunRetention(keep=2))
            await end(engine, web, f"web{number}", RunRetention())
        await Pruner(engine.host).prune()
        assert engine.run_ids() == ["web2", "api2", "web1", "api1", "web0"]
        await end(engine, web, "web3", RunRetention(keep=1))
        await Pruner(engine.host).prune()
        assert engine.run_ids() == ["web3", "api2", "api1"]
        await engine.remove(engine.run_ids())
        await until(lambda: not engine.host.engine.state.retentions)


async def test_a_run_without_a_path_stays_while_any_policy_of_its_name_keeps_it(tmp_path: Path) -> None:
    api, web, old = unnamed_plans(tmp_path)
    async with open_embedded(tmp_path / "data") as engine:
        await end(engine, old, "old")
        await end(engine, api, "api", RunRetention(keep=1))
        await end(engine, web, "web", RunRetention(keep=2))
        await Pruner(engine.host).prune()
        assert engine.run_ids() == ["web", "api", "old"]
