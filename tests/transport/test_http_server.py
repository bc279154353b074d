"""The HTTP server over loopback: limits, timeouts, bad requests, TLS and shutdown."""

import socket
import ssl
import struct
from contextlib import asynccontextmanager, suppress

import pytest
import trio
import trio.testing
from starlette.requests import Request
from starlette.responses import StreamingResponse

from graft.errors import GraftError, UsageError
from graft.security.certs import generate_dev_certificates
from graft.security.https import HttpsSecurity
from graft.transport.http.limits import MAX_HEAD_BYTES, HttpLimits
from graft.transport.http.requests import text_response
from graft.transport.http.server import open_http
from tests.support.waiting import never, until


def head(path="/", *headers):
    return "\r\n".join([f"GET {path} HTTP/1.1", "Host: a", *headers, "", ""]).encode()


class App:
    def __init__(self):
        self.active, self.chunks, self.release = 0, 0, trio.Event()

    async def __call__(self, scope, receive, send):
        self.active += 1
        try:
            response = await self.respond(Request(scope, receive))
            await response(scope, receive, send)
        finally:
            self.active -= 1

    async def respond(self, request):
        match request.url.path:
            case "/broken/token":
                raise RuntimeError("secret detail")
            case "/size":
                return text_response(f"{len(await request.body())} bytes")
            case "/endless":
                return StreamingResponse(self)
            case "/cut":
                return StreamingResponse(self.fail_midway())
            case "/listening":
                while (await request.receive())["type"] != "http.disconnect":
                    pass
            case "/held":
                await self.release.wait()
        return text_response("hello")

    async def fail_midway(self):
        yield b"first"
        raise RuntimeError("no second chunk")

    def __aiter__(self):
        return self

    async def __anext__(self):
        self.chunks += 1
        return bytes(32 << 20)  # more than the socket buffers hold

    async def connect(self, data=b""):
        stream = await trio.open_tcp_stream("127.0.0.1", self.port)
        await stream.send_all(data)
        return stream

    async def exchange(self, data):
        return await read_all(await self.connect(data))

    async def is_serving(self):
        return (await self.exchange(head("/", "Connection: close"))).endswith(b"hello")


async def read_all(stream):
    async with stream:
        return b"".join([chunk async for chunk in stream])


@asynccontextmanager
async def served(tls=None, **limits):
    """Serve one connection at a time without a timeout, so that a leaked slot fails the test."""
    app = App()
    with trio.fail_after(60):
        async with open_http("127.0.0.1:0", "some.setting") as listener:
            listener.serve(app, HttpLimits(**{"connections": 1, "timeout_seconds": 600} | limits), tls)
            app.port = int(listener.addresses[0].rpartition(":")[2])
            yield app


@pytest.mark.parametrize(
    ("sent", "status"),
    [
        (b"\x16\x03\x01\x00\xa5\x01\x00\x00\xa1\r\n\r\n", b"400"),
        (b"GET / HTTP/1.1\r\n\r\n", b"400"),
        (b"GET / HTTP/1.1\r\nHost: a\r\nX: " + b"x" * MAX_HEAD_BYTES, b"431"),
        (b"GET /\xff HTTP/1.1\r\nHost: a\r\n\r\n", b"400"),
        (head("/", "Upgrade: h2c"), b"200"),
        (head("/", "Upgrade: websocket", "Connection: upgrade"), b"200"),
        (head() * 2, b"200"),
    ],
    ids=["TLS", "no host", "long head", "not ASCII", "HTTP/2", "WebSocket", "pipelined"],
)
async def test_unusual_request_gets_a_response_and_frees_its_slot(sent, status):
    async with served() as app:
        assert (await app.exchange(sent)).split()[1] == status
        assert await app.is_serving()


async def test_exception_is_logged_without_the_path_and_hidden_from_the_client(caplog):
    async with served() as app:
        response = await app.exchange(head("/broken/token"))
        assert await app.is_serving()
    assert response.startswith(b"HTTP/1.1 500 ")
    assert b"secret" not in response
    assert "secret detail" in caplog.text
    assert "/broken/token" not in caplog.text


@pytest.mark.parametrize("keep_alive", [False, True])
@pytest.mark.parametrize("sent", [b"", b"GET / HTTP/1.1\r\n", head("/", "Content-Length: 2") + b"a"])
async def test_incomplete_request_times_out(sent, keep_alive):
    async with served(timeout_seconds=0.05, keep_alive=keep_alive) as app:
        with suppress(trio.BrokenResourceError):  # a reset, if it timed out before reading
            assert await app.exchange(sent) == b""


async def test_oversized_body_is_never_passed_on_as_complete():
    async with served(body_bytes=100) as app:
        assert (await app.exchange(head("/size", "Content-Length: 100") + bytes(100))).endswith(b"100 bytes")
        assert (await app.exchange(head("/size", "Content-Length: 101") + bytes(101))).startswith(b"HTTP/1.1 500")


async def test_response_arrives_although_the_application_ignores_a_large_body():
    async with served() as app:
        assert (await app.exchange(head("/", "Content-Length: 5000000") + bytes(5_000_000))).endswith(b"hello")
        assert await app.is_serving()


async def test_expect_continue():
    async with served(body_bytes=2) as app:
        stream = await app.connect(head("/size", "Content-Length: 2", "Expect: 100-continue"))
        assert (await stream.receive_some()).startswith(b"HTTP/1.1 100")
        await stream.send_all(b"ab")
        assert (await read_all(stream)).endswith(b"2 bytes")


@pytest.mark.parametrize("keep_alive", [False, True])
async def test_half_closed_client_gets_its_response(keep_alive):
    async with served(keep_alive=keep_alive) as app:
        stream = await app.connect(head())
        await stream.send_eof()
        assert (await read_all(stream)).endswith(b"hello")


async def test_response_that_fails_midway_closes_its_connection():
    async with served(keep_alive=True) as app:
        assert (await app.exchange(head("/cut"))).endswith(b"first\r\n")
        assert await app.is_serving()


async def test_application_learns_that_its_client_has_left(caplog):
    async with served(keep_alive=True) as app:
        stream = await app.connect(head("/listening"))
        await until(lambda: app.active)
        await stream.aclose()
        assert await app.is_serving()
    assert "failed" not in caplog.text


async def test_connection_is_reused_and_freed_when_the_client_leaves():
    async with served(keep_alive=True) as app:
        async with await app.connect() as stream:
            for _ in range(2):
                await stream.send_all(head())
                while not (chunk := await stream.receive_some()).endswith(b"hello"):
                    assert chunk
        with socket.create_connection(("127.0.0.1", app.port)) as client:  # reset before the server task runs
            client.sendall(head())
            client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        async with await app.connect(head("/endless")):
            await until(lambda: app.chunks)
        assert await app.is_serving()


async def test_burst_waits_in_the_backlog():
    async with served(connections=32) as app:
        streams = [await app.connect(head("/held")) for _ in range(120)]
        await until(lambda: app.active >= 32)
        await never(lambda: app.active > 32, 0.1)
        app.release.set()
        for stream in streams:
            assert (await read_all(stream)).endswith(b"hello")


async def test_client_that_stops_reading_does_not_delay_shutdown():
    async with served(keep_alive=True) as app:
        stream = await app.connect(head("/endless"))
        await until(lambda: app.chunks)
        await trio.testing.wait_all_tasks_blocked()
    assert app.active == 0
    await stream.aclose()


async def test_client_that_stops_reading_is_dropped(mock_clock):
    async with served(keep_alive=True, timeout_seconds=5) as app, await app.connect(head("/endless")) as stream:
        await stream.receive_some()
        assert app.active == 1
        mock_clock.autojump_threshold = 0
        await until(lambda: app.active == 0)
        assert trio.current_time() >= 5


@pytest.mark.parametrize("listen", ["a..b:0", "a" * 64 + ":0", "nowhere", ":80", "127.0.0.1:65536"])
async def test_invalid_address_is_a_configuration_error(listen):
    with pytest.raises(UsageError, match=r"cannot listen on|expected HOST:PORT"):
        async with open_http(listen, "some.setting"):
            pass


async def test_address_in_use_is_not_a_configuration_error():
    """The address may become free, so the exit code must let a service manager retry."""
    async with served() as app:
        with pytest.raises(GraftError, match="cannot listen on") as caught:
            async with open_http(f"127.0.0.1:{app.port}", "some.setting"):
                pass
    assert "some.setting" in caught.value.hint
    assert not isinstance(caught.value, UsageError)


async def test_tls_needs_no_client_certificate_and_follows_a_renewal(tmp_path):
    generate_dev_certificates(tmp_path, "test", ["a", "b"])
    https = HttpsSecurity(tmp_path / "a.crt", tmp_path / "a.key")
    https.contexts.check_seconds = 0
    context = ssl.create_default_context(cafile=tmp_path / "ca.crt")
    context.check_hostname = False

    async def serial_number():
        stream = trio.SSLStream(await app.connect(), context, https_compatible=True)
        await stream.send_all(head())
        certificate = stream.getpeercert()
        assert (await read_all(stream)).endswith(b"hello")
        return certificate["serialNumber"]

    async with served(https.current) as app:
        assert b"hello" not in await app.exchange(head())
        first = await serial_number()
        for suffix in ("crt", "key"):
            (tmp_path / f"b.{suffix}").replace(tmp_path / f"a.{suffix}")
        assert await serial_number() != first
