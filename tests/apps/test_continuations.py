"""A worker continues a coroutine with the result of its call, and reports both in one message."""

import logging
import threading
from collections import Counter
from types import SimpleNamespace

import pytest
import trio
from msgspec.structs import replace

import graft
from graft.dispatch.apps.connection import WorkerConnection
from graft.engine.driver import continuations as offers
from graft.engine.driver.host import Host
from graft.worker import continuations
from graft.worker.hosts import app_wire, wire
from tests.apps.attached import open_standalone, open_workers, result_of, step_of
from tests.async_flows.test_predictions import count_predictions
from tests.member.server.harness import lazy_hosts  # noqa: F401
from tests.support.steady_clock import steady_clock  # noqa: F401
from tests.support.waiting import until

app = graft.App("relay", release="r1")
logger = logging.getLogger("relay")
world = SimpleNamespace()


@graft.task
async def increment(number: int) -> int:
    world.calls.append(number)
    return number + 1


@app.flow
async def chain(length: int) -> int:
    world.executions += 1
    number = 0
    for _ in range(length):
        number = await increment(number)
        logger.warning("reached %d", number)
        world.compute()
    return number


@app.flow
async def large() -> str:
    world.executions += 1
    return "x" * (await increment(20)) * 100_000


@pytest.fixture
async def member(tmp_path, monkeypatch):
    world.calls = []
    world.executions = 0
    world.compute = lambda: None
    monkeypatch.setattr(continuations, "HOLD_SECONDS", 3600)
    monkeypatch.setattr(continuations, "FILE_SECONDS", 3600)
    monkeypatch.setattr(offers, "MAX_LAG_MS", 3_600_000)
    async with open_standalone(tmp_path) as member, open_workers(app, tmp_path) as workers:
        await workers.start(member.connect(), max_steps=64)
        yield member


def intercept(monkeypatch, change):
    """Pass the worker's messages through `change`, which may drop one by returning None."""
    handle = WorkerConnection._handle

    def intercepted(connection, message, nursery):
        if (message := change(connection, message)) is not None:
            handle(connection, message, nursery)

    monkeypatch.setattr(WorkerConnection, "_handle", intercepted)


def is_continued(message):
    return isinstance(message, wire.Settled) and message.outcome.continuation is not None


def logged(member):
    """Count the lines that the flows have logged."""
    files = member.engine.host.environment.log_directory.rglob("*")
    return sum(file.read_bytes().count(b"reached") for file in files if file.is_file())


@pytest.mark.parametrize("runs", [1, 24], ids=["idle", "busy"])
async def test_a_sequential_await_costs_one_message_and_one_entry(member, monkeypatch, runs):
    messages = Counter()
    entries = Counter()
    apply = Host.apply

    def count_message(_, message):
        messages[type(message)] += not isinstance(message, app_wire.Alive)
        return message

    def count_entry(host, index, command):
        entries[type(command).__name__] += 1
        return apply(host, index, command)

    intercept(monkeypatch, count_message)
    monkeypatch.setattr(Host, "apply", count_entry)
    async with trio.open_nursery() as nursery:
        for number in range(runs):
            nursery.start_soon(start, member, "chain", f"r{number}", {"length": 5})
    for number in range(runs):
        assert await result_of(member.client, f"r{number}") == 5

    # The first activation of each run is the only other one.
    assert +messages == {wire.Settled: runs * (5 + 1)}
    assert (entries["AttemptSettled"], entries["SucceedAttempts"], entries["Decided"]) == (runs * (5 + 1), 0, 0)
    assert (world.executions, logged(member)) == (runs, runs * 5)


async def start(member, flow, run_id, params):
    await member.client.start_flow(flow, params, run_id=run_id)


async def test_a_slow_function_does_not_hold_the_result_and_runs_once(member, monkeypatch):
    monkeypatch.setattr(continuations, "HOLD_SECONDS", 0.02)
    computed = threading.Event()
    world.compute = computed.wait

    async def is_recorded():
        step = await step_of(member.client, "r", "increment")
        return step is not None and step.status == "succeeded"

    await start(member, "chain", "r", {"length": 1})
    try:
        await until(is_recorded)
    finally:
        computed.set()
    assert await result_of(member.client, "r") == 1
    assert (world.executions, logged(member)) == (1, 1)


async def test_the_files_of_a_continuation_are_uploaded_by_its_successor(member):
    await start(member, "large", "r", {})
    assert await result_of(member.client, "r")
    assert world.executions == 1


@pytest.mark.parametrize("error_ms", [-600_000, 600_000])
async def test_a_continuation_with_a_wrong_time_is_replayed(member, monkeypatch, error_ms):
    def skew(_, message):
        if not is_continued(message):
            return message
        continuation = message.outcome.continuation
        continuation = replace(continuation, time=continuation.time + error_ms)
        return replace(message, outcome=replace(message.outcome, continuation=continuation))

    intercept(monkeypatch, skew)
    counts = count_predictions(monkeypatch)
    await start(member, "chain", "r", {"length": 2})
    assert await result_of(member.client, "r") == 2
    assert (counts, world.calls, world.executions) == ({}, [0, 1], 3)


async def test_a_reclaim_keeps_the_result_and_drops_its_continuation(member, monkeypatch):
    dropped = []

    def drop_first(connection, message):
        if dropped or not is_continued(message):
            return message
        dropped.append(message)
        connection.close("the test has cut it")
        return None

    intercept(monkeypatch, drop_first)
    counts = count_predictions(monkeypatch)
    await start(member, "chain", "r", {"length": 3})
    assert await result_of(member.client, "r") == 3
    assert (counts, world.calls, world.executions) == ({"whole": 2}, [0, 1, 2], 2)
