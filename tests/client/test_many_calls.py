"""More concurrent calls on one client than its connection has streams."""

import attrs
import pytest
import trio

from graft.api import run_monitor
from graft.client import Client, link
from graft.errors import Unreachable
from tests.support import servers
from tests.support.servers import open_engine, open_services, plan_of
from tests.support.waiting import until

HELD = plan_of('graft = 1\nname = "held"\n[nodes.go]\nwait = "signal"\n[outputs]\nn = "${ go.out }"\n')
TINY = plan_of('graft = 1\nname = "tiny"\n[nodes.a]\nvalue = 1\n')
CALLERS = 20


@pytest.fixture
async def client(tmp_path, monkeypatch):
    monkeypatch.setattr(servers, "QUICK", attrs.evolve(servers.QUICK, max_calls=16))
    monkeypatch.setattr(run_monitor, "MAX_WATCHES", 2)
    async with open_engine(tmp_path) as engine, open_services(engine) as address, Client(address) as client:
        yield client


async def test_lasting_streams_neither_fail_nor_block_other_calls(client):
    events = {await client.start(HELD): [] for _ in range(CALLERS)}

    async def watch(run_id):
        async for event in client.watch(run_id):
            events[run_id].append(event)

    async def follow(run_id):
        assert [line async for line in client.logs(run_id, follow=True)] == []
        assert (await client.summary(run_id)).status == "succeeded"

    async with trio.open_nursery() as nursery:
        for run_id in events:
            nursery.start_soon(watch, run_id)
            nursery.start_soon(follow, run_id)
        await until(lambda: all(events.values()))
        quick = await client.start(TINY)
        assert (await client.wait(quick)).status == "succeeded"
        assert [line async for line in client.logs(quick)] == []
        for run_id in events:
            await client.signal(run_id, "go", run_id)
    assert events == {run_id: list(await client.events(run_id)) for run_id in events}


async def test_each_wait_gets_its_own_run_even_if_another_is_cancelled(client):
    run_ids = [await client.start(HELD) for _ in range(CALLERS)]
    scopes, outputs = {run_id: trio.CancelScope() for run_id in run_ids}, {}

    async def wait(run_id):
        with scopes[run_id]:
            while (run := await client.wait(run_id)).status != "succeeded":
                outputs[run_id] = None
            outputs[run_id] = run.outputs

    async with trio.open_nursery() as nursery:
        for run_id in run_ids:
            nursery.start_soon(wait, run_id)
        await until(lambda: len(outputs) == CALLERS)
        scopes[run_ids[0]].cancel()
        for run_id in run_ids[1:]:
            await client.signal(run_id, "go", run_id)
    assert outputs == {run_ids[0]: None} | {run_id: {"n": run_id} for run_id in run_ids[1:]}


@pytest.mark.parametrize("recovers", [True, False])
async def test_time_in_the_queue_counts_only_during_an_outage(autojump_clock, monkeypatch, recovers):
    monkeypatch.setattr(link, "MAX_REQUESTS", 1)
    outcomes = []

    async def attempt(channel, count):
        await trio.sleep(1)
        if not recovers or count < 2:
            raise Unreachable("down", address="a:1")
        return "done"

    async def call():
        try:
            outcomes.append(await connection.retry(attempt))
        except Unreachable as error:
            outcomes.append(error.message)

    async with trio.open_nursery() as channels:  # no attempt uses its channel, so none connects
        connection = link.Link(["127.0.0.1:1"], channels, security=None, limits=servers.QUICK, retry_seconds=5)
        started_at = trio.current_time()
        async with trio.open_nursery() as nursery:
            for _ in range(CALLERS):
                nursery.start_soon(call)
        channels.cancel_scope.cancel()
    assert outcomes == ["done" if recovers else "down"] * CALLERS
    assert recovers or trio.current_time() - started_at < 10
