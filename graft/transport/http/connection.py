"""One HTTP connection, handled by Hypercorn. This is the only module that depends on Hypercorn's internals."""

from __future__ import annotations

import logging
import ssl
from functools import cache, partial
from typing import Any, Final

import h11
import trio
from hypercorn.app_wrappers import ASGIWrapper
from hypercorn.config import Config
from hypercorn.protocol.h11 import H11Protocol
from hypercorn.protocol.http_stream import HTTPStream
from hypercorn.trio.tcp_server import TCPServer
from hypercorn.trio.worker_context import WorkerContext
from starlette.types import ASGIApp

from graft.transport.http.limits import MAX_HEAD_BYTES, HttpLimits
from graft.transport.http.requests import handle_request

log = logging.getLogger("graft.http")

WRITE_BYTES: Final = 256 << 10  # a client must read this much per timeout


async def serve_connection(
    accepted: trio.SocketStream, app: ASGIApp, limits: HttpLimits, tls: ssl.SSLContext | None
) -> None:
    """Serve requests until the connection closes. No failure propagates."""
    async with trio.open_nursery() as nursery:
        if not limits.keep_alive:
            nursery.cancel_scope.relative_deadline = limits.timeout_seconds
        nursery.start_soon(_close_when_cancelled, accepted)
        handler: Any = partial(handle_request, app, limits, nursery.cancel_scope)
        stream: Any = _TimedStream(accepted, limits.timeout_seconds, nursery.cancel_scope)
        if tls is not None:
            stream = trio.SSLStream(stream, tls, server_side=True, https_compatible=True)
        try:
            await _Connection(ASGIWrapper(handler), _config(limits), WorkerContext(None), {}, stream).run()
        except* Exception:  # the application's errors are already logged, so a client caused this one
            log.debug("an HTTP connection failed", exc_info=True)
        nursery.cancel_scope.cancel()


async def _close_when_cancelled(stream: trio.SocketStream) -> None:
    """Interrupt Hypercorn's writes, which it shields from cancellation."""
    try:
        await trio.sleep_forever()
    finally:
        stream.socket.close()


@cache
def _config(limits: HttpLimits) -> Config:
    config = Config()
    config.errorlog = log
    config.include_server_header = False
    config.h11_max_incomplete_size = MAX_HEAD_BYTES
    config.keep_alive_timeout = config.ssl_handshake_timeout = limits.timeout_seconds  # the former covers the head
    if not limits.keep_alive:
        config.keep_alive_max_requests = 0
    return config


class _Connection(TCPServer):
    async def _read_data(self) -> None:
        protocol = self.protocol.protocol
        protocol.__class__ = _PlainProtocol  # `run` has just created it, and offers no other hook
        await super()._read_data()
        await self.context.terminated.set()  # closes the connection after the current response
        # Hypercorn takes the end of the input for a half-close, so a silent stream of events would outlive its client.
        # Any other response is still sent.
        if isinstance(protocol, H11Protocol) and isinstance(protocol.stream, HTTPStream):
            await protocol.stream.app_put({"type": "http.disconnect"})


class _PlainProtocol(H11Protocol):
    """HTTP/1.1 that ignores upgrades. The concurrent streams of HTTP/2 would bypass the connection limit."""

    async def _check_protocol(self, event: h11.Request) -> None:
        pass

    async def _create_stream(self, request: h11.Request) -> None:
        headers = [header for header in request.headers if header[0] != b"upgrade"]
        if len(headers) < len(request.headers):
            request = h11.Request(
                method=request.method, target=request.target, headers=headers, http_version=request.http_version
            )
        await super()._create_stream(request)


class _TimedStream(trio.abc.Stream):
    """A stream that cancels `scope` if the client stops reading, or if a request long outlives the connection."""

    def __init__(self, stream: trio.SocketStream, timeout_seconds: float, scope: trio.CancelScope) -> None:
        self._stream, self._timeout_seconds, self._scope = stream, timeout_seconds, scope
        self.socket = stream.socket

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        try:
            for offset in range(0, len(data), WRITE_BYTES):
                with trio.fail_after(self._timeout_seconds):
                    await self._stream.send_all(memoryview(data)[offset : offset + WRITE_BYTES])
        except (trio.TooSlowError, trio.BrokenResourceError) as error:
            self._scope.cancel()
            raise trio.BrokenResourceError from error

    async def wait_send_all_might_not_block(self) -> None:
        await self._stream.wait_send_all_might_not_block()

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        return await self._stream.receive_some(max_bytes)

    async def aclose(self) -> None:
        self._scope.deadline = min(self._scope.deadline, trio.current_time() + self._timeout_seconds)
        await self._stream.aclose()
