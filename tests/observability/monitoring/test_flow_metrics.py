"""Metrics by flow, recorded from real runs."""

import pytest

from graft.client import Client
from graft.member.server.monitoring import flow_metrics as metrics
from graft.member.server.monitoring.flow_metrics import OTHER, FlowMetrics
from graft.observability.instruments import Registry
from graft.platform.system import SystemClock
from graft_dsl import compile_text
from tests.support.servers import open_engine, open_services, plan_of
from tests.support.waiting import until

FLOW = ("default", "f")


class Observed:
    """An engine's client and metrics."""

    def __init__(self, engine, client, base):
        self.client, self.base, self.registry = client, base, Registry()
        self.totals, self.observer = self.registry.totals, FlowMetrics(engine.host, self.registry, max_flows=1)
        engine.host.observers.append(self.observer)

    async def start(self, nodes, name="f"):
        return await self.client.start(plan_of(f'graft = 1\nname = "{name}"\n{nodes}', self.base), base=self.base)

    async def run(self, nodes, name="f"):
        return await self.client.wait(await self.start(nodes, name))

    def count(self, histogram):
        return sum(count for key, count in self.registry.buckets.items() if key[0] is histogram)


@pytest.fixture
async def observed(tmp_path):
    async with open_engine(tmp_path) as engine, open_services(engine) as address, Client(address) as client:
        yield Observed(engine, client, tmp_path)


async def test_outcomes_and_errors_count_each_step_once(observed):
    run = await observed.run("""
        [nodes.good]
        for_each = [1, 2, 3]
        run = "true"
        [nodes.bad]
        needs = ["good"]
        for_each = [1]
        run = "test -e fixed"
        retry = { attempts = 2, initial = "1ms", on = ["exit.1"], then = "fail" }
    """)
    assert observed.totals[metrics.STEPS] == {(*FLOW, "succeeded"): 3, (*FLOW, "failed"): 1}
    assert observed.totals[metrics.ERRORS] == {(*FLOW, "exit.1"): 2}
    (observed.base / "fixed").touch()
    await observed.client.retry(run.run_id)
    await observed.client.wait(run.run_id)
    outcomes = {labels[-1]: count for labels, count in observed.totals[metrics.RUNS].items()}
    assert outcomes == {"succeeded": 1, "failed": 1, "cancelled": 0, "timed_out": 0}
    assert observed.count(metrics.ATTEMPT_SECONDS) == observed.count(metrics.QUEUE_SECONDS) == 6


async def test_queue_wait_is_separate_from_duration(observed):
    await observed.run('[nodes.nap]\nfor_each = [1, 2]\nrun = "sleep 0.1"\nconcurrency = { limit = 1 }')
    assert observed.totals[metrics.QUEUE_SECONDS][FLOW] >= 0.09
    assert 0.19 <= observed.totals[metrics.ATTEMPT_SECONDS][FLOW] <= observed.totals[metrics.RUN_SECONDS][FLOW] + 0.001


async def test_a_queue_has_a_length_an_age_and_recent_counts(observed):
    await observed.run('nodes.a = { run = "false" }')
    for _ in range(3):
        await observed.start('nodes.a = { run = "sleep 3600", concurrency = { limit = 1 } }')
    await until(lambda: observed.observer.sample()[metrics.QUEUED_RUNS] == {FLOW: 2})
    await until(lambda: observed.observer.sample()[metrics.QUEUE_AGE][FLOW] > 0)
    recent = observed.observer.sample()[metrics.RECENT_RUNS]
    assert recent == {(*FLOW, "started"): 4, (*FLOW, "finished"): 1, (*FLOW, "failed"): 1}


async def test_labels_are_bounded(observed, monkeypatch):
    monkeypatch.setattr(metrics, "MAX_ERROR_TYPES", 1)
    for name, code in zip("fffgh", "12133", strict=True):
        await observed.run(f'[nodes.a]\nrun = "exit {code}"', name)
    assert observed.totals[metrics.ERRORS] == {(*FLOW, "exit.1"): 2, (*FLOW, OTHER): 1, (OTHER, OTHER, "exit.3"): 2}


async def test_blocked_steps_are_reported_until_cancelled(observed):
    run_id = await observed.start("""
        [nodes]
        parked = { run = "exit 3", retry = { attempts = 1, then = "pause" } }
        uncertain = { run = "kill -9 $$", effect = "once" }
        sleeping = { sleep = "1h" }
    """)
    await until(lambda: observed.observer.sample()[metrics.BLOCKED] == {(*FLOW, "parked"): 1, (*FLOW, "uncertain"): 1})
    assert observed.totals[metrics.ERRORS] == {(*FLOW, "exit.3"): 1, (*FLOW, "signal.SIGKILL"): 1}
    await observed.client.cancel(run_id)
    await until(lambda: (*FLOW, "parked") not in observed.observer.sample()[metrics.BLOCKED])


async def test_schedule_is_late_without_a_scheduler(observed, monkeypatch):
    text = 'graft = 1\nname = "f"\n[nodes.a]\nrun = "true"\n[[schedules]]\ncron = "0 * * * *"'
    compiled = compile_text(text, filename="flow.toml", base=observed.base)
    (name,) = await observed.client.set_schedules(compiled.plan, compiled.schedules, base=observed.base)
    later = SystemClock().wall() + 3 * 3_600_000
    with monkeypatch.context() as patch:
        patch.setattr(SystemClock, "wall", lambda self: later)
        gauges = observed.observer.sample()
    assert 2 * 3600 <= gauges[metrics.LATE_SECONDS][FLOW] < 4 * 3600
    assert gauges[metrics.SKIPPED] == {FLOW: 0}
    await observed.client.pause_schedule(name)
    assert observed.observer.sample() == {}


async def test_flows_with_one_name_are_separated_by_namespace(tmp_path):
    registry, plan = Registry(), plan_of('graft = 1\nname = "f"\n[nodes.a]\nrun = "true"', tmp_path)
    async with open_engine(tmp_path) as engine, open_services(engine) as address:
        engine.host.observers.append(FlowMetrics(engine.host, registry, max_flows=2))
        for namespace in ("default", "team"):
            async with Client(address, namespace=namespace) as client:
                await client.wait(await client.start(plan, base=tmp_path))
    assert registry.totals[metrics.STEPS] == {(*FLOW, "succeeded"): 1, ("team", "f", "succeeded"): 1}
