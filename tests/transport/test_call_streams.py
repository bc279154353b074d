"""The data path of calls: how many writes they take, when they bypass h2, and flow control."""

from contextlib import asynccontextmanager

import pytest
import trio
import trio.testing
from grpclib.const import Status
from grpclib.exceptions import GRPCError

from graft.errors import GraftError
from graft.transport.channel import open_channel
from graft.transport.framing import frame
from graft.transport.http2 import _Processor
from graft.transport.limits import Limits
from graft.transport.proto import graft_pb2 as pb
from graft.transport.server import open_server
from graft.transport.sockets import SocketTransport
from tests.support.services import get

LIMITS = Limits(keepalive_interval_seconds=3600)


@asynccontextmanager
async def serving(**handlers):
    async with (
        open_server({"Workflows": {"Get": get, **handlers}}, listen=["127.0.0.1:0"], limits=LIMITS) as server,
        open_channel(server.addresses[0], limits=LIMITS) as channel,
    ):
        await round_trip(channel)
        yield channel


async def round_trip(channel):
    assert (await channel.call("Workflows", "Get", pb.GetRequest(run_id="r"))).run_id == "r"


async def echo(requests, caller):
    async for request in requests:
        yield pb.AttachReply(frames=request.frames)


def record_calls(monkeypatch, owner, name):
    arguments = []
    original = getattr(owner, name)

    def record(self, argument):
        arguments.append(argument)
        original(self, argument)

    monkeypatch.setattr(owner, name, record)
    return arguments


async def test_a_unary_call_takes_one_write_in_each_direction(monkeypatch):
    async with serving() as channel:
        writes = record_calls(monkeypatch, SocketTransport, "write")
        await round_trip(channel)
        assert len(writes) == 2


async def test_replies_that_are_ready_together_share_a_write_and_precede_the_error(monkeypatch):
    async def logs(request, caller):
        for _ in range(20):
            yield pb.LogLine(path="marker")
        raise GraftError("no more")

    writes = record_calls(monkeypatch, SocketTransport, "write")
    async with serving(Logs=logs) as channel, channel.stream("Workflows", "Logs", pb.LogsRequest()) as replies:
        for _ in range(20):
            await anext(replies)
        with pytest.raises(GraftError, match="no more"):
            await anext(replies)
    assert [data.count(b"marker") for data in writes if b"marker" in data] == [20]


async def test_the_messages_of_a_worker_bypass_h2(monkeypatch):
    parsed = record_calls(monkeypatch, _Processor, "process_data_received")
    send, requests = trio.open_memory_channel(1)
    async with serving(Attach=echo) as channel, channel.stream("Workflows", "Attach", requests) as replies:
        for data in (b"first", b"later", b"later"):
            send.send_nowait(pb.AttachRequest(frames=data))
            assert (await anext(replies)).frames == data
    assert any(b"first" in event.data for event in parsed)
    assert not any(b"later" in event.data for event in parsed)


async def test_a_slow_reader_holds_up_the_sender_at_both_ends():
    request = pb.AttachRequest(frames=bytes(LIMITS.stream_window_bytes // 16))
    total = 160
    send, requests = trio.open_memory_channel(total)
    with send:
        for _ in range(total):
            send.send_nowait(request)
    async with serving(Attach=echo) as channel, channel.stream("Workflows", "Attach", requests) as replies:
        await anext(replies)
        for _ in range(20):
            await round_trip(channel)
        assert requests.statistics().current_buffer_used > total // 2
        assert [reply.frames async for reply in replies] == [request.frames] * (total - 1)


async def test_a_request_may_declare_its_length():
    data = frame(pb.AttachRequest(frames=b"x").SerializeToString())
    async with serving(Attach=echo) as channel:
        channel._superseded.request_headers = [("content-length", str(3 * len(data)))]
        send, requests = trio.open_memory_channel(1)
        async with channel.stream("Workflows", "Attach", requests) as replies:
            with send:
                for _ in range(3):
                    send.send_nowait(pb.AttachRequest(frames=b"x"))
                    await anext(replies)
            assert await anext(replies, None) is None


async def test_an_error_that_cannot_be_encoded_fails_only_its_call():
    async def fail(request, caller):
        raise GRPCError(Status.NOT_FOUND, "\udc80")

    async with serving(List=fail) as channel:
        with pytest.raises(GraftError, match="see the server's log"):
            await channel.call("Workflows", "List", pb.ListRequest())
        await round_trip(channel)
