"""A member that shelves and wakes the runs of an app."""

import math

import pytest

from graft.api.starts import Start
from graft.engine.backlog import policy
from graft.service.maintenance.store_space import SpaceMonitor
from graft.statuses import STORE_FULL
from graft.storage.space import Level
from tests.apps.fake_workers import FakeWorkers, order_plan
from tests.support.servers import open_engine
from tests.support.waiting import until

IDS = [f"r{number}" for number in range(12)]


@pytest.fixture(autouse=True)
def small_window(monkeypatch):
    monkeypatch.setattr(policy, "WINDOW", 2)


def count_shelved(engine):
    return sum(lane.runs for lane in engine.host.engine.state.lanes.values())


async def fill(engine):
    """Queue the runs while the app has no worker."""
    workers = FakeWorkers(engine, engine.host)
    await workers.connect("A")
    await workers.leave("A")
    for run_id in IDS:
        await engine.start_run(Start(order_plan(), {}, "app:shop/A", run_id))
    await until(lambda: count_shelved(engine) == 9)
    return workers


async def drain(engine, workers):
    for run_id in IDS:
        await workers.end(run_id)
    await until(lambda: all(engine.status(run_id) == "succeeded" for run_id in IDS))


async def test_a_restart_loads_only_the_window_and_a_new_release_drains_the_rest(tmp_path):
    async with open_engine(tmp_path) as engine:
        await fill(engine)
    async with open_engine(tmp_path) as engine:
        assert sorted(engine.host.engine.state.runs) == [1, 2, 3]
        workers = FakeWorkers(engine, engine.host)
        await workers.connect("B")
        await drain(engine, workers)


async def test_a_full_store_leaves_the_backlog_on_disk(tmp_path, monkeypatch):
    async with open_engine(tmp_path) as engine:
        workers = await fill(engine)
        with monkeypatch.context() as patch:
            patch.setattr(SpaceMonitor, "level", Level.PAUSING)
            await until(lambda: all(run.paused == STORE_FULL for run in engine.host.engine.state.live_runs()))
            await workers.connect("A")
            assert count_shelved(engine) == 9
        await drain(engine, workers)


@pytest.mark.parametrize(("tenant", "most_in_memory"), [(None, 27), ("acme", 24)])
async def test_consecutive_starts_are_shelved_together_unless_tenants_take_turns(
    tmp_path, monkeypatch, tenant, most_in_memory
):
    """The window holds 16 runs and 8 extras, and its batch is 4."""
    monkeypatch.setattr(policy, "WINDOW", 16)
    monkeypatch.setattr(policy, "REVIEW_MS", 3_600_000)
    async with open_engine(tmp_path) as engine:
        workers = FakeWorkers(engine, engine.host)
        await workers.connect("A")
        await workers.leave("A")
        start = Start(order_plan(), {}, "app:shop/A", tenant=tenant)
        backlog = engine.host.orchestrator.backlog
        for _ in range(28):
            await engine.start_run(start)
        await until(lambda: count_shelved(engine))

        in_memory = []
        for _ in range(32):
            await engine.start_run(start)
            await until(lambda: not backlog.has_more and backlog.next_deadline < math.inf)
            in_memory.append(len(engine.host.engine.state.runs))
    assert (min(in_memory), max(in_memory)) == (24, most_in_memory)
