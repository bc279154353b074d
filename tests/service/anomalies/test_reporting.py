"""The `anomaly` hook and the metric."""

from graft.api.starts import Start
from graft.engine.commands import ReportAnomalies
from graft.errors import StoreCorrupt
from graft.member.embedded.engine import open_embedded
from graft.member.server.monitoring.flow_metrics import ANOMALIES, FlowMetrics
from graft.observability.instruments import Registry
from graft.service import anomalies
from graft.service.anomalies import AnomalyCounter, AnomalyHooks, unassessed_runs
from graft.service.local import LocalService
from graft.service.maintenance.sweeper import Sweeper
from graft.use_cases.explanations.assessments import fetch_assessment
from graft.worker.hosts.caller import CallerEnvironment
from tests.member.cluster.members import open_cluster
from tests.service.anomalies.member import STEP
from tests.support.servers import plan_of
from tests.support.waiting import until

HOOK = '[on.anomaly]\nrun = \'echo "$TEXT" >> alerts\'\nenv = { TEXT = "${ run.anomaly.message }" }\n'
MAP = f'{HOOK}[params.n]\ntype = "int"\n[nodes.a]\nfor_each = "${{ range(params.n) }}"\nvalue = 1\n'
COUNTS = (1, 1, 1, 1, 1, 9)


async def test_slow_step_is_reported_once_while_running(member):
    registry, host = Registry(), member.host
    member.nursery.start_soon(AnomalyCounter(host, member.runs, FlowMetrics(host, registry, 1).count_anomaly).run)
    member.nursery.start_soon(AnomalyHooks(host, member.runs).run)
    await member.run(times=5)
    assert unassessed_runs(host) == []
    run_id = await member.start(STEP + HOOK)
    await member.elapse("a", 50)
    await until(lambda: member.runs.run_view(run_id).hooks and registry.totals[ANOMALIES])
    await member.finish("a", 0, "failed")
    await member.runs.retry(run_id)
    await member.finish("a", 50, value="x" * 5000)
    await until(lambda: not unassessed_runs(host) and registry.totals[ANOMALIES]["default", "f", "result_size"])
    assert len(member.runs.run_view(run_id).hooks) == sum(registry.totals[ANOMALIES].values()) == 2


async def test_duplicate_and_stale_reports_start_nothing_and_removal_leaves_no_rows(member):
    host = member.host
    await member.run(STEP + '[on.anomaly]\nrun = "alert"')
    run = host.view.run(1)
    for generation, anomaly_id in ((1, 7), (1, 7), (2, 8)):
        await host.propose(ReportAnomalies(1, generation, run.plan, ((anomaly_id, b"{}"),), False, **host.stamp()))
    (hook,) = member.runs.run_view(run.id).hooks
    member.run_id = hook.run_id
    await member.finish("on.anomaly", 0)
    await member.runs.remove([run.id])
    await AnomalyHooks(host, member.runs).flush()
    member.nursery.start_soon(Sweeper(host).lead)
    await until(lambda: not host.view.scan("keys"))


async def test_next_leader_reports_what_a_crashed_one_missed(tmp_path):
    async with open_cluster(tmp_path) as cluster:
        first = await cluster.leader()
        await first.member.wait_bootstrapped()
        for count in COUNTS:
            run = await cluster.end(first, await cluster.start(MAP, first, n=count))
        await cluster.settled()
        await first.kill()
        for node in cluster.running:
            cluster.nursery.start_soon(AnomalyHooks(node.member.host, node.member.runs).run)
        leader = await cluster.leader()
        await until(lambda: not unassessed_runs(leader.member.host))
        (hook,) = leader.member.runs.run_view(run.run_id).hooks
        await cluster.end(leader, hook.run_id)
        await cluster.settled()
    assert set((tmp_path / "alerts").read_text().splitlines()) == {"a has 9 items (usually 1)"}


async def test_missed_local_hook_does_not_run_in_another_environment(tmp_path, monkeypatch):
    monkeypatch.setattr(anomalies, "POLL_SECONDS", 3600)
    plan, data, caller = plan_of(f'graft = 1\nname = "f"\n{MAP}', tmp_path), tmp_path / "d", CallerEnvironment.capture()
    async with open_embedded(data, caller=caller) as engine:
        for run_id, count in zip("abcdef", COUNTS, strict=True):
            async with engine.environments.request("start", run_id, caller):
                await engine.start_run(Start(plan, {"n": count}, tmp_path, run_id))
            await engine.wait_end(run_id)
    monkeypatch.setenv("STAGE", "production")
    async with open_embedded(data, caller=CallerEnvironment.capture()) as engine:
        await engine.anomalies.flush()
        await until(lambda: engine.summary("f~1").is_interrupted)
    assert not (tmp_path / "alerts").exists()


def fail(*args):
    raise StoreCorrupt("damaged")


async def test_unreadable_baseline_is_only_a_warning(member, monkeypatch):
    await member.run(times=6)
    monkeypatch.setattr(member.runs.assessor, "profile", fail)
    warnings = []
    assert (await fetch_assessment(LocalService(member.runs), member.run_id, warnings.append)).baseline_runs == 0
    assert warnings == [f"cannot check run {member.run_id} for anomalies: damaged"]


async def test_reporting_continues_after_an_error(member, monkeypatch, caplog):
    await member.run(STEP + HOOK)
    hooks = AnomalyHooks(member.host, member.runs)
    member.nursery.start_soon(hooks.run)
    with monkeypatch.context() as patch:
        patch.setattr(hooks, "_report", fail)
        await hooks.flush()
        await until(lambda: "cannot check run number 1" in caplog.text)
    await until(lambda: not unassessed_runs(member.host))
