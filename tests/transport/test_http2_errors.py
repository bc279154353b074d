"""Which faults end a stream and which a connection (RFC 9113, section 5.4), and what counts as a flood."""

from contextlib import asynccontextmanager

import hpack
import pytest
import trio
from h2.errors import ErrorCodes
from hyperframe.frame import DataFrame, Frame, GoAwayFrame, HeadersFrame, RstStreamFrame, SettingsFrame

from graft.errors import Unreachable
from graft.transport.channel import open_channel
from graft.transport.framing import frame as framed
from graft.transport.headers import request_headers
from graft.transport.http2 import response_headers
from graft.transport.limits import Limits
from graft.transport.proto import graft_pb2 as pb
from graft.transport.server import open_server
from tests.support.services import make_services
from tests.support.waiting import until
from tests.transport.test_calls import get, pair

EMPTY_MESSAGE = framed(b"")
MALFORMED = {
    "non-ASCII": ("x-name", "é"),
    "upper-case": ("X-Name", "a"),
    "padded": ("x-name", " a"),
    "connection-specific": ("connection", "close"),
    "late pseudo-header": (":path", "/"),
    "invalid length": ("content-length", "five"),
    "wrong length": ("content-length", "1"),
}


class Client:
    """A client that writes any frames. `outcomes` has each stream's gRPC status or reset code, and 0 for GOAWAY."""

    def __init__(self, socket, server, audited):
        self.socket = socket
        self.server = server
        self.audited = audited
        self.outcomes = {}
        self._encoder = hpack.Encoder()
        self._decoder = hpack.Decoder()
        self._received = b""

    def headers(self, id, method="Workflows/Get", *extra):
        block = self._encoder.encode([*request_headers(method), *extra])
        return HeadersFrame(id, block, flags=["END_HEADERS"])

    def call(self, id, *extra):
        """Return the frames of a unary call that ends with an empty frame, as Traefik's do."""
        return [self.headers(id, "Workflows/Get", *extra), DataFrame(id, EMPTY_MESSAGE), end(id)]

    async def send(self, *frames):
        await self.socket.send_all(b"".join(frame.serialize() for frame in frames))

    async def outcome(self, id):
        with trio.fail_after(60):
            while id not in self.outcomes:
                assert 0 not in self.outcomes, "the server closed the connection"
                self._record(await self._receive())
        return self.outcomes[id]

    async def _receive(self):
        frame, length = Frame.parse_frame_header(await self._read(9))
        frame.parse_body(await self._read(length))
        return frame

    async def _read(self, size):
        while len(self._received) < size:
            data = await self.socket.receive_some()
            assert data, "the server closed the connection"
            self._received += data
        data = self._received[:size]
        self._received = self._received[size:]
        return memoryview(data)

    def _record(self, frame):
        if isinstance(frame, RstStreamFrame | GoAwayFrame):
            self.outcomes.setdefault(frame.stream_id, ErrorCodes(frame.error_code))
        elif isinstance(frame, HeadersFrame):
            headers = dict(self._decoder.decode(frame.data))
            if "grpc-status" in headers:
                self.outcomes.setdefault(frame.stream_id, headers["grpc-status"])


def end(id):
    return DataFrame(id, flags=["END_STREAM"])


@asynccontextmanager
async def connect(services=None, **limits):
    audited = []
    options = {"listen": ["127.0.0.1:0"], "limits": Limits(**limits), "audit": lambda row: audited.append(row.reason)}
    async with open_server(services or make_services(), **options) as server:
        port = int(server.addresses[0].rpartition(":")[2])
        async with await trio.open_tcp_stream("127.0.0.1", port) as socket:
            await socket.send_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + SettingsFrame().serialize())
            yield Client(socket, server, audited)


@pytest.mark.parametrize("header", MALFORMED.values(), ids=MALFORMED)
async def test_a_malformed_request_ends_only_its_stream(header):
    async with connect() as client:
        # The last request refers to a field that the malformed one added to the compression table.
        shared = ("x-shared", "value")
        await client.send(client.headers(1), *client.call(3, shared, header), *client.call(5, shared))
        assert await client.outcome(3) == ErrorCodes.PROTOCOL_ERROR
        assert await client.outcome(5) == "0"
        await client.send(DataFrame(1, EMPTY_MESSAGE), end(1))
        assert await client.outcome(1) == "0"
        assert client.audited == ["protocol"]
        await until(lambda: not client.server.calls)


async def test_data_of_the_wrong_length_returns_to_the_connection_window():
    async with connect(connection_window_bytes=100_000) as client:
        for id in range(1, 40, 2):
            await client.send(client.headers(id, "Workflows/Get", ("content-length", "1")), DataFrame(id, bytes(16000)))
            assert await client.outcome(id) == ErrorCodes.PROTOCOL_ERROR


async def test_a_malformed_response_ends_only_its_stream():
    silent = pb.WatchRequest(run_id="forever")
    async with pair(Limits()) as (server, channel), channel.stream("Workflows", "Watch", silent) as events:
        (connection,) = server.connections
        await until(lambda: connection.protocol.processor.streams)
        connection.protocol.connection.h2.send_headers(1, [*response_headers(), MALFORMED["non-ASCII"]])
        connection.protocol.connection.flush()
        with pytest.raises(Unreachable):
            await anext(events)
        await get(channel)
        assert server.connections == {connection}


@pytest.mark.parametrize("data", [b"", EMPTY_MESSAGE[:3], EMPTY_MESSAGE], ids=["nothing", "truncated", "reply"])
@pytest.mark.parametrize("is_unary", [True, False])
async def test_a_call_that_ends_without_a_status_is_lost_and_may_have_been_read(is_unary, data):
    """HAProxy and Caddy end the streams of a member that has died like this."""

    def end_stream():
        (connection,) = server.connections
        connection.protocol.connection.h2.send_headers(1, response_headers())
        connection.protocol.connection.h2.send_data(1, data, end_stream=True)
        connection.protocol.connection.flush()

    async def end_without_status(request, caller):
        end_stream()
        await trio.sleep_forever()

    async def watch(channel):
        async with channel.stream("Workflows", "Watch", pb.WatchRequest(run_id="forever")) as events:
            await until(lambda: any(connection.protocol.processor.streams for connection in server.connections))
            end_stream()
            async for _ in events:
                pass

    services = make_services()
    services["Workflows"]["Get"] = end_without_status
    async with (
        open_server(services, listen=["127.0.0.1:0"]) as server,
        open_channel(server.addresses[0]) as channel,
    ):
        with pytest.raises(Unreachable, match="without a status") as caught:
            await (get if is_unary else watch)(channel)
    assert caught.value.sent


async def test_a_stream_beyond_the_limit_is_refused():
    async with connect(max_calls=2) as client:
        shared = ("x-shared", "value")
        await client.send(client.headers(1), client.headers(3), *client.call(5, shared))
        assert await client.outcome(5) == ErrorCodes.REFUSED_STREAM
        assert client.server.calls == 2
        await client.send(DataFrame(1, EMPTY_MESSAGE), end(1))
        assert await client.outcome(1) == "0"
        await client.send(*client.call(7, shared))
        assert await client.outcome(7) == "0"


async def test_trailers_that_cannot_be_decompressed_end_the_connection():
    async with connect() as client:
        await client.send(client.headers(1), HeadersFrame(1, b"\xff\xff\xff", flags=["END_HEADERS", "END_STREAM"]))
        assert await client.outcome(0) == ErrorCodes.PROTOCOL_ERROR


async def test_open_streams_finish_after_a_clients_graceful_goaway():
    async with connect() as client:
        await client.send(client.headers(1), *client.call(3), GoAwayFrame())
        assert await client.outcome(3) == "0"
        await client.send(DataFrame(1, EMPTY_MESSAGE), end(1))
        assert await client.outcome(1) == "0"


async def test_data_inside_a_header_block_ends_the_connection():
    async with connect() as client:
        await client.send(client.headers(1, "Workflows/StartMany"))
        await until(lambda: any(each.protocol and each.protocol.direct for each in client.server.connections))
        (connection,) = client.server.connections
        # Two reads, so that the second begins with a frame that could take the shortcut past h2.
        connection.protocol.data_received(HeadersFrame(3, b"\x83").serialize())
        connection.protocol.data_received(DataFrame(1, EMPTY_MESSAGE).serialize())
        assert client.audited == ["protocol"]
        assert await client.outcome(0) == ErrorCodes.PROTOCOL_ERROR


@pytest.mark.parametrize("method", ["Get", "Watch"])
@pytest.mark.parametrize("surplus", [EMPTY_MESSAGE, b"\0"], ids=["message", "byte"])
async def test_a_second_request_is_rejected_before_the_handler_runs(method, surplus):
    handled = []
    async with connect({"Workflows": {method: lambda request, caller: handled.append(request)}}) as client:
        await client.send(client.headers(1, f"Workflows/{method}"), DataFrame(1, EMPTY_MESSAGE))
        await until(lambda: client.server.calls or handled)
        await client.send(DataFrame(1, surplus), end(1))
        assert await client.outcome(1) == "3"
        assert handled == []
        assert client.audited == ["message"]


async def test_a_second_reply_fails_a_unary_call():
    async def reply_twice(request, caller):
        (connection,) = server.connections
        connection.protocol.connection.h2.send_headers(1, response_headers())
        connection.protocol.send_data(1, EMPTY_MESSAGE * 2)
        await trio.sleep_forever()

    services = make_services()
    services["Workflows"]["Get"] = reply_twice
    async with (
        open_server(services, listen=["127.0.0.1:0"]) as server,
        open_channel(server.addresses[0]) as channel,
    ):
        with pytest.raises(Unreachable, match="more than one reply"):
            await get(channel)


async def test_empty_frames_that_end_requests_are_not_a_flood():
    async with connect(max_controls=10) as client:
        for id in range(1, 60, 2):
            await client.send(*client.call(id))
            assert await client.outcome(id) == "0"
        assert client.audited == []


@pytest.mark.parametrize("kind", ["malformed", "refused", "goaway"])
async def test_faults_that_spare_the_connection_count_as_a_flood(kind):
    async with connect(max_controls=10, max_calls=1) as client:
        frames = [client.headers(1, "Workflows/StartMany")]
        for id in range(3, 60, 2):
            if kind == "malformed":
                frames.append(client.headers(id, "Workflows/Get", MALFORMED["upper-case"]))
            elif kind == "refused":
                frames.append(client.headers(id))
            else:
                frames.append(GoAwayFrame())
        await client.send(*frames)
        await client.outcome(0)
        assert client.audited[-1] == "flood"
