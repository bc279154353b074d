"""A client's reaction to the frames with which a proxy retires a connection or refuses a request."""

import pytest
import trio
from h2.errors import ErrorCodes
from hyperframe.frame import GoAwayFrame

from graft.client.starts import StartStream
from graft.errors import Rejected, Unreachable
from graft.transport.limits import Limits
from graft.transport.proto import graft_pb2 as pb
from tests.support.waiting import until
from tests.transport.test_calls import get, pair

ALL_STREAMS = 2**31 - 1
ENDLESS = pb.WatchRequest(run_id="forever", after=1)


def send_goaway(server, last_stream_id=ALL_STREAMS, code=ErrorCodes.NO_ERROR):
    """Send GOAWAY on the only connection, keep serving it as a proxy does, and return it."""
    (connection,) = server.connections
    connection.protocol.transport.write(GoAwayFrame(last_stream_id=last_stream_id, error_code=code).serialize())
    return connection


async def test_an_open_stream_continues_while_new_calls_use_another_connection():
    send, requests = trio.open_memory_channel(1)
    async with pair(Limits()) as (server, channel):
        async with channel.stream("Workflows", "SendBundle", requests) as replies:
            await send.send(pb.BundlePiece(data=b"before"))
            await anext(replies)
            retired = send_goaway(server)
            await send.send(pb.BundlePiece(data=b"after"))
            assert (await anext(replies)).bundle == "after"
            assert replies.going_away.is_set()
            await get(channel)
            assert len(server.connections) == 2
        await until(lambda: retired not in server.connections)


async def test_an_idle_connection_is_closed():
    async with pair(Limits()) as (server, channel):
        await get(channel)
        send_goaway(server)
        await until(lambda: not server.connections)
        assert (await get(channel, "next")).run_id == "next"


@pytest.mark.parametrize(("code", "sent"), [(ErrorCodes.NO_ERROR, False), (ErrorCodes.INTERNAL_ERROR, True)])
async def test_a_stream_beyond_the_last_one_fails(code, sent):
    async with pair(Limits()) as (server, channel), channel.stream("Workflows", "Watch", ENDLESS) as events:
        await anext(events)
        send_goaway(server, 0, code)
        with pytest.raises(Unreachable) as raised:
            await anext(events)
        assert raised.value.sent == sent


async def test_closing_a_channel_ends_the_streams_of_its_retired_connections():
    async with pair(Limits()) as (server, channel), channel.stream("Workflows", "Watch", ENDLESS) as events:
        await anext(events)
        send_goaway(server)
        await events.going_away.wait()
        await get(channel)
        channel.close()
        with pytest.raises(Unreachable, match="closed locally"):
            await anext(events)


async def test_starts_do_not_keep_a_retired_connection_in_use():
    async with pair(Limits()) as (server, channel), trio.open_nursery() as nursery:
        stream = StartStream(channel, nursery, 60)
        await stream.start(pb.StartRequest(run_id="first"))
        send_goaway(server)
        assert (await stream.start(pb.StartRequest(run_id="in flight"))).run_id == "in flight"
        assert not stream.is_open
        nursery.cancel_scope.cancel()


async def test_a_request_that_is_too_large_for_a_proxy_names_it():
    silent = pb.WatchRequest(run_id="forever")
    async with pair(Limits()) as (server, channel), channel.stream("Workflows", "Watch", silent) as events:
        (connection,) = server.connections
        await until(lambda: connection.protocol.processor.streams)
        connection.protocol.connection.h2.send_headers(1, [(":status", "413")], end_stream=True)
        connection.protocol.connection.flush()
        with pytest.raises(Rejected, match="a proxy") as raised:
            await anext(events)
        assert "client_max_body_size" in raised.value.hint
