"""`wait_many`, and the library's waits that share its calls."""

from collections import Counter
from contextlib import asynccontextmanager
from functools import partial

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from graft.api.runs import MAX_AWAITED_RUNS, RunOutcome
from graft.api.starts import Start
from graft.client import Client
from graft.errors import UnknownRun, UsageError
from graft.sdk import batched_waits, session
from graft.sdk.messages import Call, Failure
from graft.service import outcomes
from graft.service.local import LocalService
from graft.use_cases.connections.location import Location
from tests.support.servers import open_engine, open_services, plan_of
from tests.support.waiting import until

HELD = plan_of('[nodes.go]\nwait = "signal"\n[outputs]\nn = "${ go.out }"\n')
FAILING = plan_of('[nodes.a]\nrun = "exit 3"\n')
PRINTING = plan_of('[nodes.a]\nrun = "echo note >&2"\n[nodes.b]\nneeds = ["a"]\nsleep = "1h"\n')
SLEEPING = plan_of('[nodes.a]\nsleep = "1h"\n')


@asynccontextmanager
async def open_session(tmp_path):
    """Yield a session, and its client with a count of the requests by method."""

    class CountingClient(Client):
        requests = Counter()  # noqa: RUF012 - the class has one instance

        async def _request(self, method, /, **arguments):
            self.requests[method] += 1
            return await super()._request(method, **arguments)

    async with (
        open_engine(tmp_path) as engine,
        open_services(engine) as address,
        CountingClient(address) as client,
        trio.open_nursery() as nursery,
    ):
        yield session.CallerSession(client, Location(str(tmp_path)), {}, set(), nursery), client
        nursery.cancel_scope.cancel()


async def result_of(caller, reply, run_id):
    keywords = {"printed": Counter(), "downloads": None, "resume": False}
    return await caller.handle(Call("result", (run_id, None), keywords, None), reply, trio.CancelScope())


async def ignore(kind, value):
    await trio.lowlevel.checkpoint()


async def test_call_returns_when_one_of_its_runs_finishes(tmp_path):
    async with open_engine(tmp_path) as engine, open_services(engine) as address, Client(address) as client:
        run_ids = [await client.start(HELD) for _ in range(3)]
        assert await client.wait_many(run_ids) == ()
        received = []

        async def wait():
            received.extend(await LocalService(engine).wait_many(run_ids, 60))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(wait)
            await wait_all_tasks_blocked()
            await client.signal(run_ids[1], "go", 7)
        assert [(outcome.run_id, outcome.outputs, outcome.is_log_empty) for outcome in received] == [
            (run_ids[1], {"n": 7}, True)
        ]
        assert list(await client.wait_many(run_ids, "1m")) == received
        with pytest.raises(UsageError, match="cannot wait for 1001 runs"):
            await client.wait_many(["r"] * (MAX_AWAITED_RUNS + 1))


async def test_only_plain_successes_that_fit_have_outputs(tmp_path, monkeypatch):
    monkeypatch.setattr(outcomes, "MAX_OUTPUT_BYTES", 150)
    async with open_engine(tmp_path) as engine, open_services(engine) as address, Client(address) as client:
        await client.wait(await client.start(FAILING, base=tmp_path, run_id="failed"))
        for run_id in ("first", "second"):
            await client.signal(await client.start(HELD, run_id=run_id), "go", "x" * 100)
            await engine.wait_end(run_id)
        first, *others = await client.wait_many(["first", "second", "failed", "missing"], 60)
        with pytest.raises(UsageError, match="not a string"):
            await client.wait_many("first")
    assert first.outputs == {"n": "x" * 100}
    statuses = {"second": "succeeded", "failed": "failed", "missing": "unknown"}
    assert others == [RunOutcome(run_id, status=status) for run_id, status in statuses.items()]


async def test_namespace_has_only_its_own_outcomes(tmp_path):
    async with open_engine(tmp_path) as engine:
        team = LocalService(engine, namespace="team")
        run_id = await team.start_run(Start(plan_of("[nodes.a]\nvalue = 1\n[outputs]\nn = '${ a.out }'\n")))
        [outcome] = await team.wait_many([run_id], 60)
        assert (outcome.run_id, outcome.outputs) == (run_id, {"n": 1})
        assert await LocalService(engine).wait_many([run_id]) == [RunOutcome(run_id, status="unknown")]


@pytest.mark.parametrize("batches", ["answered", "unknown to the member", "expired"])
async def test_each_caller_gets_the_result_of_its_run(tmp_path, monkeypatch, batches):
    async def refuse(*arguments, **options):
        await trio.lowlevel.checkpoint()
        raise UsageError("unknown method")

    if batches == "unknown to the member":
        monkeypatch.setattr(LocalService, "wait_many", refuse)
    elif batches == "expired":
        monkeypatch.setattr(batched_waits, "MAX_WAIT_SECONDS", 0)
    results = {}
    async with open_session(tmp_path) as (caller, client):

        async def wait(run_id):
            results[run_id] = await result_of(caller, ignore, run_id)

        async def has_succeeded(run_id):
            return (await client.summary(run_id)).status == "succeeded"

        run_ids = [await client.start(HELD) for _ in range(10)]
        failed = await client.start(FAILING, base=tmp_path)
        for run_id in run_ids:
            await client.signal(run_id, "go", run_id)
            await until(partial(has_succeeded, run_id))
        await client.wait(failed)
        client.requests.clear()
        async with trio.open_nursery() as nursery:
            for run_id in (*run_ids, failed):
                nursery.start_soon(wait, run_id)
        assert client.requests["get"] == (1 if batches == "answered" else 11)
        assert client.requests["wait_many"] < len(run_ids)
        with pytest.RaisesGroup(UnknownRun, allow_unwrapped=True):
            await wait("missing")
    assert isinstance(results.pop(failed), Failure)
    assert {run_id: result.stored["n"] for run_id, result in results.items()} == {run_id: run_id for run_id in run_ids}


async def test_log_is_followed_once_it_has_a_line(tmp_path, monkeypatch):
    monkeypatch.setattr(session, "FOLLOW_SECONDS", 0)
    lines = []

    async def collect(kind, value):
        lines.append(value.text)
        await trio.lowlevel.checkpoint()

    async with open_session(tmp_path) as (caller, client), trio.open_nursery() as nursery:
        silent = await client.start(SLEEPING)
        printing = await client.start(PRINTING, base=tmp_path)
        for run_id in (silent, printing):
            nursery.start_soon(result_of, caller, collect, run_id)
        await until(lambda: lines == ["note"])
        assert await client.wait_many([], log_run_ids=[silent, printing]) == (RunOutcome(printing, is_finished=False),)
        nursery.cancel_scope.cancel()
