"""Concurrent handling of the requests in one stream (`StartMany`): ordering, backpressure and cancellation."""

from __future__ import annotations

from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import attrs
import pytest
import trio
import trio.testing

from graft.errors import GraftError, UnknownRun, Unreachable
from graft.transport.calls import MAX_CONCURRENT_REQUESTS, claim_lone_request
from graft.transport.channel import Channel, open_channel
from graft.transport.framing import frame
from graft.transport.proto import graft_pb2 as pb
from graft.transport.server import Server, open_server
from tests.support.network import QUICK, open_proxy
from tests.support.services import make_services
from tests.support.waiting import until


class ManualHandler:
    """A handler that holds requests, in arrival order, until the test releases them."""

    def __init__(self) -> None:
        self.requests: list[trio.Event] = []

    async def start_many(self, request: Any, caller: Any) -> Any:
        self.requests.append(released := trio.Event())
        await released.wait()
        return pb.StartReply(run_id=request.run_id)

    def answer(self, number: int = 0) -> None:
        self.requests.pop(number).set()


@asynccontextmanager
async def serve(handler: Any, **more: Any) -> AsyncIterator[tuple[Server, Channel]]:
    services = {"Workflows": {"StartMany": handler}}
    async with (
        open_server(services, listen=["127.0.0.1:0"], limits=attrs.evolve(QUICK, **more)) as server,
        open_channel(server.addresses[0], limits=QUICK) as channel,
    ):
        yield server, channel


async def starts(count: int) -> AsyncIterator[Any]:
    for n in range(count):
        yield pb.StartRequest(run_id=str(n))


async def test_replies_are_sent_in_completion_order() -> None:
    handler = ManualHandler()
    async with serve(handler.start_many) as (server, channel):
        async with channel.stream("Workflows", "StartMany", starts(3)) as replies:
            await until(lambda: len(handler.requests) == 3)
            handler.answer(1)
            assert (await anext(replies)).run_id == "1"
            handler.answer(1)
            handler.answer()
            with trio.fail_after(60):
                assert {reply.run_id async for reply in replies} == {"0", "2"}
        await until(lambda: not server.calls)


async def test_only_a_request_without_company_is_lone_and_only_once() -> None:
    manual = ManualHandler()
    claims = []

    async def handler(request: Any, caller: Any) -> Any:
        claims.append((claim_lone_request(), claim_lone_request()))
        return await manual.start_many(request, caller)

    async with serve(handler) as (_, channel), channel.stream("Workflows", "StartMany", starts(1)):
        await until(lambda: len(claims) == 1)
        async with channel.stream("Workflows", "StartMany", starts(1)):
            await until(lambda: len(claims) == 2)
    assert claims == [(True, False), (False, False)]


async def test_excess_requests_are_queued_in_order() -> None:
    handler = ManualHandler()
    count = MAX_CONCURRENT_REQUESTS + 50
    seen = []
    async with (
        serve(handler.start_many) as (_, channel),
        channel.stream("Workflows", "StartMany", starts(count)) as replies,
    ):
        for _ in range(count):
            await until(lambda: handler.requests)
            assert len(handler.requests) <= MAX_CONCURRENT_REQUESTS
            handler.answer()
            seen.append((await anext(replies)).run_id)
    assert seen == [str(n) for n in range(count)]


async def test_streams_share_one_limit_and_keep_their_order():
    handler = ManualHandler()
    count = MAX_CONCURRENT_REQUESTS
    seen = [[], [], []]

    async def submit(channel, ids):
        async with channel.stream("Workflows", "StartMany", starts(count)) as replies:
            ids += [reply.run_id async for reply in replies]

    async with serve(handler.start_many) as (server, channel), trio.open_nursery() as nursery:
        for ids in seen:
            nursery.start_soon(submit, channel, ids)
        await until(lambda: server.calls == len(seen))
        for left in range(len(seen) * count, 0, -1):
            await until(lambda left=left: len(handler.requests) >= min(left, count))
            assert len(handler.requests) <= count
            handler.answer()
            # Two replies in one tick could be sent in either order.
            await trio.testing.wait_all_tasks_blocked()
    assert seen == [[str(n) for n in range(count)]] * len(seen)


async def test_a_closed_stream_returns_its_share_of_the_limit():
    handler = ManualHandler()
    async with serve(handler.start_many) as (server, channel):
        for _ in range(2):
            async with channel.stream("Workflows", "StartMany", starts(2 * MAX_CONCURRENT_REQUESTS)):
                await until(lambda: len(handler.requests) == MAX_CONCURRENT_REQUESTS)
            await until(lambda: not server.calls)
            handler.requests.clear()


async def test_flow_control_bounds_pending_requests() -> None:
    handler, window = ManualHandler(), 1 << 16
    request = frame(pb.StartRequest(run_id="r", plan=bytes(1000)).SerializeToString())
    sent = MAX_CONCURRENT_REQUESTS
    async with (
        serve(handler.start_many, stream_window_bytes=window) as (_, channel),
        channel.messages("Workflows", "StartMany") as stream,
    ):
        stream.deliver_to(lambda data: None)
        await stream.send(request * sent)
        await until(lambda: len(handler.requests) == MAX_CONCURRENT_REQUESTS)
        while not (rest := stream.write(request)):
            sent += 1
            await trio.lowlevel.checkpoint()
            assert sent < 5000, "there is no bound"
        assert len(handler.requests) == MAX_CONCURRENT_REQUESTS
        async with trio.open_nursery() as nursery:  # sending resumes when the window reopens
            nursery.start_soon(stream.send, rest)
            for _ in range(MAX_CONCURRENT_REQUESTS):
                handler.answer()
        await until(lambda: len(handler.requests) == sent + 1 - MAX_CONCURRENT_REQUESTS)


async def test_unread_replies_apply_backpressure() -> None:
    count, handled = 1000, list[str]()

    async def handle(request: Any, caller: Any) -> Any:
        handled.append(request.run_id)
        return pb.StartReply(run_id="r" * 5000)

    small = attrs.evolve(QUICK, stream_window_bytes=1 << 16, compression="none")
    async with (
        open_server({"Workflows": {"StartMany": handle}}, listen=["127.0.0.1:0"], limits=small) as server,
        open_channel(server.addresses[0], limits=small) as channel,
        channel.stream("Workflows", "StartMany", starts(count)) as replies,
    ):
        await until(lambda: len(handled) > MAX_CONCURRENT_REQUESTS)
        await trio.testing.wait_all_tasks_blocked(0.01)
        assert len(handled) < count
        with trio.fail_after(60):
            assert len([reply async for reply in replies]) == count
    assert handled == [str(n) for n in range(count)]


async def test_unread_replies_hold_up_no_other_stream():
    handled = []

    async def handle(request, caller):
        handled.append(request.run_id)
        return pb.StartReply(run_id="r" * 5000)

    small = attrs.evolve(QUICK, stream_window_bytes=1 << 16, compression="none")
    async with (
        open_server({"Workflows": {"StartMany": handle}}, listen=["127.0.0.1:0"], limits=small) as server,
        open_channel(server.addresses[0], limits=small) as channel,
        channel.stream("Workflows", "StartMany", starts(1000)),
    ):
        await until(lambda: len(handled) > MAX_CONCURRENT_REQUESTS)
        async with channel.stream("Workflows", "StartMany", starts(500)) as replies:
            with trio.fail_after(60):
                assert len([reply async for reply in replies]) == 500


async def test_immediate_replies_do_not_starve_other_tasks() -> None:
    count, tick = 10 * MAX_CONCURRENT_REQUESTS, 0
    taken = Counter[int]()  # requests per scheduler tick

    async def at_once(request: Any, caller: Any) -> Any:
        taken[tick] += 1
        return pb.StartReply()

    async with serve(at_once) as (_, channel), channel.messages("Workflows", "StartMany") as stream:
        replies = list[bytes]()
        stream.deliver_to(replies.append)
        await stream.send(frame(b"") * count)
        with trio.fail_after(60):
            while len(replies) < count:
                tick += 1
                await trio.lowlevel.checkpoint()
    assert max(taken.values()) <= 3 * MAX_CONCURRENT_REQUESTS  # Trio may reorder tasks within a tick


async def test_handlers_are_cancelled_when_the_stream_closes() -> None:
    waiting = set[str]()

    async def work(run_id: str) -> Any:
        waiting.add(run_id)
        try:
            if run_id == "0":
                await trio.sleep_forever()
        finally:
            waiting.remove(run_id)
        return pb.StartReply(run_id=run_id)

    async with serve(lambda request, caller: work(request.run_id)) as (_, channel):
        async with channel.stream("Workflows", "StartMany", starts(2)) as replies:
            assert (await anext(replies)).run_id == "1"
            assert waiting == {"0"}
        await until(lambda: not waiting)


async def test_closed_streams_release_the_connection_window() -> None:
    """Regression test: each stream leaked up to a quarter of its window until the connection stalled."""
    request = frame(pb.StartRequest(run_id="r", plan=bytes(100_000)).SerializeToString())
    async with serve(make_services()["Workflows"]["StartMany"]) as (_, channel):
        for _ in range(2 * QUICK.connection_window_bytes // len(request)):
            async with channel.messages("Workflows", "StartMany") as stream:
                with trio.fail_after(60):
                    await stream.send(request)
                    assert pb.StartReply.FromString(await stream.receive_first()).run_id == "r"


@pytest.mark.parametrize(("run_id", "error"), [("unknown", UnknownRun), ("bug", GraftError)])
async def test_handler_exception_ends_the_stream(run_id: str, error: type[GraftError]) -> None:
    async def requests() -> AsyncIterator[Any]:
        yield pb.StartRequest(run_id="a")
        yield pb.StartRequest(run_id=run_id)
        yield pb.StartRequest(run_id=run_id)
        await trio.sleep_forever()

    async with serve(make_services()["Workflows"]["StartMany"]) as (server, channel):
        async with channel.stream("Workflows", "StartMany", requests()) as replies:
            with trio.fail_after(60), pytest.raises(error) as raised:
                _ = [reply async for reply in replies]
        assert "secret" not in str(raised.value)
        await until(lambda: not server.calls)


async def test_stream_honors_the_caller_deadline() -> None:
    async with (
        serve(ManualHandler().start_many) as (server, channel),
        channel.stream("Workflows", "StartMany", starts(1), timeout=0.2) as replies,
    ):
        with trio.fail_after(60), pytest.raises(Unreachable):
            await anext(replies)
        await until(lambda: not server.calls)


async def test_client_disconnect_cancels_pending_requests() -> None:
    handler = ManualHandler()
    async with serve(handler.start_many) as (server, _), open_proxy(server.addresses[0]) as proxy:
        for _ in range(3):
            async with (
                open_channel(proxy.address, limits=QUICK) as channel,
                channel.stream("Workflows", "StartMany", starts(5)) as replies,
            ):
                await until(lambda: len(handler.requests) == 5)
                assert server.calls == 1
                proxy.cut()
                with trio.fail_after(60), pytest.raises(Unreachable):
                    await anext(replies)
            await until(lambda: not server.calls)
            handler.requests.clear()
