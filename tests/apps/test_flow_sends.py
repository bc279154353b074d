"""Sends on a TCP connection from the function of an app's flow, which each replay would repeat."""

import asyncio
import logging
import logging.handlers
import socket
from contextlib import contextmanager, suppress
from types import SimpleNamespace

import pytest

import graft
from graft.async_flows.step_loop import StepLoop
from tests.apps.attached import finished, result_of, step_of
from tests.apps.test_mixed_releases import open_shop, shop, start_of
from tests.support.waiting import until

world = SimpleNamespace()
logger = logging.getLogger(__name__)


@pytest.fixture(autouse=True)
def connection():
    world.calls = []
    with (
        socket.create_server(("127.0.0.1", 0)) as server,
        socket.create_connection(server.getsockname()) as world.client,
        server.accept()[0] as world.peer,
    ):
        yield


def received():
    world.client.shutdown(socket.SHUT_WR)
    with world.peer.makefile("rb") as stream:
        return stream.read()


def send():
    world.client.sendall(b"x")


@graft.task
def note(text: str) -> None:
    world.calls.append(text)


async def sends_first() -> None:
    send()


async def sends_after_a_charge() -> None:
    await note("charge").undo(note, "refund")
    try:
        send()
    except Exception:
        await note("fallback")
    finally:
        with suppress(asyncio.CancelledError):
            send()


async def sends_in_a_task() -> None:
    await note("charge").undo(note, "refund")
    await graft.step("send", send)


async def parked_error(client, run):
    await until(client.inbox)
    return (await step_of(client, run, "flow")).error


@pytest.mark.parametrize(("function", "calls"), [(sends_first, []), (sends_after_a_charge, ["charge"])])
async def test_a_send_is_stopped_and_parks_the_run(tmp_path, function, calls):
    app = shop("v1", function)
    async with open_shop(tmp_path) as (client, _, work):
        await work(app)
        run = await client.start_run(start_of(app))
        for _ in range(2):
            error = await parked_error(client, run)
            assert (
                f"test_flow_sends.py:{send.__code__.co_firstlineno + 1}: an async flow cannot use the net"
                in error.title
            )
            await client.retry(run)
        await parked_error(client, run)
        assert world.calls == calls
        await client.cancel(run)
        assert (await until(lambda: finished(client, run))).status == "cancelled"
    assert received() == b""


async def test_a_release_that_sends_in_a_step_continues_the_run(tmp_path):
    app = shop("v1", sends_after_a_charge)
    async with open_shop(tmp_path) as (client, _, work):
        await work(app)
        run = await client.start_run(start_of(app))
        await parked_error(client, run)
        await work(shop("v2", sends_in_a_task))
        await result_of(client, run)
    assert (received(), world.calls) == (b"x", ["charge"])


@graft.flow
async def reports_its_end() -> None:
    try:
        await graft.signal("never")
    finally:
        send()


async def gives_up() -> str:
    await note("charge").undo(note, "refund")
    with graft.move_on_after("1s"):
        await reports_its_end()
    return "done"


async def test_a_send_during_a_cancellation_is_stopped_and_fails_nothing(tmp_path, caplog):
    app = shop("v1", gives_up)
    async with open_shop(tmp_path) as (client, _, work):
        await work(app)
        assert await result_of(client, await client.start_run(start_of(app))) == "done"
    assert (received(), world.calls) == (b"", ["charge"])
    assert "an async flow cannot use the network" in caplog.text


async def logs() -> None:
    logger.warning("x")


async def test_a_log_handler_may_send(tmp_path, monkeypatch):
    handler = logging.Handler()
    handler.emit = lambda record: send()
    monkeypatch.setattr(logger, "handlers", [handler])
    app = shop("v1", logs)
    async with open_shop(tmp_path) as (client, _, work):
        await work(app)
        await result_of(client, await client.start_run(start_of(app)))
    assert received() == b"x"


async def sends_twice() -> None:
    send()
    await note("sent")
    await graft.signal("go")
    send()


@contextmanager
def older(part, monkeypatch):
    with monkeypatch.context() as patch:
        if part == "history":
            patch.setattr("graft.engine.calls.HISTORY_VERSION", 3)
        else:
            patch.setattr(StepLoop, "stops_sends", lambda loop: False)
        yield


@pytest.mark.parametrize("part", ["history", "worker"])
async def test_a_run_that_has_sent_under_the_previous_release_finishes(tmp_path, monkeypatch, part):
    app = shop("v1", sends_twice)
    async with open_shop(tmp_path) as (client, _, work):
        with older(part, monkeypatch):
            worker = await work(app)
            run = await client.start_run(start_of(app))
            await until(lambda: world.calls)
            await worker.leave(60)
        await work(app)
        await client.signal(run, "go")
        await result_of(client, run)
