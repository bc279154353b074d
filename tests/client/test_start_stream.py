"""The shared start stream, over a scripted connection."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager
from types import SimpleNamespace
from typing import Any, cast

import pytest
import trio
import trio.testing

from graft.api.starts import Start
from graft.client.starts import Started, StartQueue, StartRequests, StartStream
from graft.errors import Unreachable
from graft.transport.peer_stream import StreamClosed
from graft.transport.proto import graft_pb2 as pb
from tests.support.servers import plan_of

TINY = plan_of('graft = 1\nname = "tiny"\n[nodes.a]\nvalue = 1\n')


class Stream:
    """A fake `PeerStream` and channel. `react` is called on every write."""

    address = "a:1"

    def __init__(self, react: Callable[[Stream], None]) -> None:
        self.closed = trio.Event()
        self.on_close: Callable[[], None] = lambda: None
        self._react = react

    @asynccontextmanager
    async def messages(self, service: str, method: str, headers: object) -> AsyncIterator[Stream]:
        yield self

    def deliver_to(self, take: Callable[[bytes], None]) -> None:
        self.take = take

    def write(self, data: bytes) -> bytes:
        if data:
            self._react(self)
        return b""

    def close(self) -> None:
        self.closed.set()
        self.on_close()


def answer_and_end(stream: Stream) -> None:
    stream.take(pb.StartReply(run_id="r").SerializeToString())
    stream.close()


def break_off(stream: Stream) -> None:
    raise StreamClosed("the connection is closed")


async def start(react: Callable[[Stream], None]) -> StartStream:
    async with trio.open_nursery() as nursery:
        channel: Any = Stream(react)
        starts = StartStream(channel, nursery, 60)
        await starts.start(pb.StartRequest(run_id="r"))
    return starts


async def test_an_acknowledged_start_succeeds_even_if_the_stream_ends() -> None:
    assert not (await start(answer_and_end)).is_open


@pytest.mark.parametrize("react", [break_off, Stream.close])
async def test_an_unacknowledged_start_fails_when_the_stream_ends(react: Callable[[Stream], None]) -> None:
    with pytest.RaisesGroup(Unreachable):
        await start(react)


async def test_concurrent_starts_are_batched(autojump_clock: object) -> None:
    writes = list[Stream]()
    async with trio.open_nursery() as nursery:
        starts = StartStream(cast(Any, Stream(writes.append)), nursery, 60)
        await trio.testing.wait_all_tasks_blocked()
        for run_id in "abcd":
            nursery.start_soon(starts.start, pb.StartRequest(run_id=run_id))
        await trio.testing.wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()
    assert len(writes) == 2


class Unopened(Stream):
    """A channel that never connects."""

    @asynccontextmanager
    async def messages(self, service: str, method: str, headers: object) -> AsyncIterator[Stream]:
        await trio.sleep_forever()
        yield self


@pytest.mark.parametrize("channel", [Stream, Unopened])
async def test_each_start_has_its_own_deadline(autojump_clock: object, channel: Any) -> None:
    waited: list[float] = []

    async def start_at(at: float) -> None:
        await trio.sleep_until(at)
        with pytest.raises(Unreachable, match="no response in 3 s"):
            await starts.start(pb.StartRequest(run_id=str(at)))
        waited.append(trio.current_time() - at)

    async with trio.open_nursery() as nursery:
        starts = StartStream(channel(lambda stream: None), nursery, 3)
        async with trio.open_nursery() as askers:
            for at in (1, 2, 2.5, 7):
                askers.start_soon(start_at, at)
        nursery.cancel_scope.cancel()
    assert waited == [3] * 4


async def test_starts_queue_for_as_long_as_the_member_acknowledges_others(autojump_clock: object) -> None:
    channel: Any = Stream(lambda stream: None)
    ended: dict[str, tuple[float, bool]] = {}

    async def start_one(run_id: str) -> None:
        try:
            await starts.start(pb.StartRequest(run_id=run_id))
        except Unreachable:
            ended[run_id] = (trio.current_time(), False)
        else:
            ended[run_id] = (trio.current_time(), True)

    async with trio.open_nursery() as nursery:
        starts = StartStream(channel, nursery, 3)
        async with trio.open_nursery() as callers:
            for run_id in "abcd":
                callers.start_soon(start_one, run_id)
            for run_id in "abc":
                await trio.sleep(2)
                channel.take(pb.StartReply(run_id=run_id).SerializeToString())
        nursery.cancel_scope.cancel()
    assert ended == {"a": (2, True), "b": (4, True), "c": (6, True), "d": (9, False)}


class Busy:
    """A fake link and channel, whose member acknowledges one unary start every two seconds, except for `stuck`."""

    def __init__(self) -> None:
        self._turn = trio.Lock()

    async def retry(self, attempt: Any) -> None:
        await attempt(self, 0)

    async def call(self, service: str, method: str, request: pb.StartRequest, *, timeout: float) -> pb.StartReply:  # noqa: ASYNC109
        with trio.move_on_after(timeout):
            if request.run_id == "stuck":
                await trio.sleep_forever()
            async with self._turn:
                await trio.sleep(2)
                return pb.StartReply(run_id=request.run_id)
        raise Unreachable("no response", address="a:1")


async def test_unary_starts_are_repeated_while_others_succeed(autojump_clock: object) -> None:
    calls: Any = SimpleNamespace(link=Busy(), seconds=3, environment=b"local")
    requests = StartRequests()
    async with trio.open_nursery() as nursery:
        for run_id in "abc":
            nursery.start_soon(requests.start, calls, Start(TINY, run_id=run_id))
        with pytest.raises(Unreachable):
            await requests.start(calls, Start(TINY, run_id="stuck"))


class Answers:
    """A fake channel whose first stream breaks after it has acknowledged everything."""

    address = "a:1"

    @asynccontextmanager
    async def stream(self, service: str, method: str, requests: AsyncIterator[Any]) -> AsyncIterator[Any]:
        yield self._answers(requests)

    async def _answers(self, requests: AsyncIterator[Any]) -> AsyncIterator[Any]:
        async for request in requests:
            yield pb.StartReply(run_id=request.run_id)
        raise Unreachable("the connection broke", address=self.address)


async def test_an_error_of_the_source_is_not_lost_with_the_stream() -> None:
    """The next stream has nothing to send, but must still raise the error."""

    def starts() -> Iterator[Start]:
        yield Start(TINY, run_id="r")
        raise ZeroDivisionError

    async def request_of(start: Start) -> pb.StartRequest:
        return StartRequests().request(start)

    feed, channel = StartQueue(starts(), request_of), cast(Any, Answers())
    send, receive = trio.open_memory_channel[Started](9)
    async with trio.open_nursery() as nursery, send, receive:
        nursery.start_soon(feed.read)
        with pytest.raises(Unreachable):
            await feed.pump(channel, send)
        with pytest.raises(ZeroDivisionError):
            await feed.pump(channel, send)
