"""The server's end of a gRPC call: its requests, replies and status."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any, Final, Self

import trio
from grpclib.const import Status
from grpclib.encoding.proto import ProtoCodec
from grpclib.exceptions import GRPCError
from grpclib.metadata import decode_timeout, encode_grpc_message
from h2.errors import ErrorCodes
from h2.exceptions import H2Error

from graft.transport import call_messages
from graft.transport.call_stream import CallStream
from graft.transport.headers import MAX_DELAY_HEADER, Headers
from graft.transport.http2 import GraftProtocol, response_headers
from graft.transport.methods import Method

CODEC: Final = ProtoCodec()


def check_headers(headers: Mapping[str, str]) -> tuple[int, str] | None:
    """Return the HTTP status and the reason with which to reject a request that is not gRPC, or None."""
    if headers.get(":method") != "POST":
        return 405, "the method must be POST"
    if headers.get("content-type") not in ("application/grpc", "application/grpc+proto"):
        return 415, "the content type must be application/grpc"
    if headers.get("te") != "trailers":
        return 400, "the header `te: trailers` is missing"
    return None


def parse_timeout(headers: Mapping[str, str]) -> float:
    """Return a call's timeout in seconds. Raises GRPCError if it is invalid or zero."""
    if "grpc-timeout" not in headers:
        return math.inf
    try:
        seconds = float(decode_timeout(headers["grpc-timeout"]))
    except ValueError, OverflowError:
        raise GRPCError(Status.UNKNOWN, "the grpc-timeout header is invalid") from None
    if not seconds:
        raise GRPCError(Status.DEADLINE_EXCEEDED, "the deadline has already passed")
    return seconds


def parse_max_delay(headers: Mapping[str, str]) -> float:
    """Return for how many seconds a rate limit may delay a streamed request. Raises GRPCError if that is invalid."""
    with suppress(ValueError):
        if (seconds := float(headers.get(MAX_DELAY_HEADER, math.inf))) >= 0:
            return seconds
    raise GRPCError(Status.INVALID_ARGUMENT, f"the {MAX_DELAY_HEADER} header must be a number of seconds")


def reject_stream(stream: Any, status: Status, text: str, http_status: int = 200) -> None:
    """Send a trailers-only error response."""
    _end_stream(stream, [*response_headers(http_status), *_status_trailers(status, text)], reset=True)


def _status_trailers(status: Status, text: str = "") -> Headers:
    trailers = [("grpc-status", str(status.value))]
    if text:
        trailers.append(("grpc-message", encode_grpc_message(text)))
    return trailers


def _end_stream(stream: Any, headers: Headers, *, reset: bool) -> None:
    """Send the last headers of a response. With `reset`, ask a client that is still sending to stop."""
    h2 = stream.connection.h2
    with suppress(H2Error):  # The client has closed the stream.
        if stream.closable:
            h2.send_headers(stream.id, headers, end_stream=True)
        if reset and stream.closable:
            h2.reset_stream(stream.id, ErrorCodes.NO_ERROR)
    stream.connection.flush()


class ServerCall(CallStream):
    """An incoming call, and an async iterator of its requests.

    Attributes:
        headers: The request's headers.
        scope: The scope to serve the call in. It is cancelled once no response can reach the client.
        reading_since: When it began to wait for its only request, on Trio's clock, or None if it is not waiting.
        on_malformed: Called with the reason why a request is rejected.
    """

    def __init__(self, protocol: GraftProtocol, stream: Any, method: Method, headers: Mapping[str, str]) -> None:
        super().__init__(protocol, stream, method)
        self.headers = headers
        self.scope = trio.CancelScope()
        self.reading_since: float | None = None
        self.on_malformed: Callable[[str], None] = lambda reason: None
        self._may_compress = not method.is_incompressible and "gzip" in headers.get("grpc-accept-encoding", "")
        self._has_sent_headers = False
        self._take_over_stream()
        self._note_headers(headers)

    def eof(self) -> None:
        self._end_input(None)

    def cancel(self, error: Exception) -> None:
        self.scope.cancel()
        self._end_input(error)

    # Requests

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Any:
        try:
            return await self._receive(CODEC, self.method.request)
        except GRPCError as error:
            self.on_malformed(error.message or "")
            raise

    async def receive_request(self) -> Any:
        """Return the argument of the handler: the only request, or an async iterator of them."""
        if self.method.client_streaming:
            await self._check_open()
            return self
        self.reading_since = trio.current_time()
        request = await anext(self, None)
        if request is None:
            raise GRPCError(Status.INVALID_ARGUMENT, "the call ended without a request")
        # The handler must not act before the stream has ended, since the call may still be rejected.
        if await anext(self, None) is not None:
            text = "the method takes one request, but the call has more"
            self.on_malformed(text)
            raise GRPCError(Status.INVALID_ARGUMENT, text)
        self.reading_since = None
        return request

    # The response

    def send_headers(self, metadata: Headers) -> None:
        """Send the response's headers now, instead of with the first reply."""
        self._queue_headers(metadata)
        self._connection.flush()

    def _queue_headers(self, metadata: Headers) -> None:
        self._has_sent_headers = True
        headers = [*response_headers(), *metadata]
        if self._may_compress:
            headers.append(("grpc-encoding", "gzip"))
        if self._stream.closable:
            self._connection.h2.send_headers(self._stream.id, headers)

    def _encode(self, message: Any) -> bytes:
        payload = CODEC.encode(message, self.method.reply)
        return call_messages.encode(payload, self._protocol.limits, may_compress=self._may_compress)

    async def _write(self, data: bytes, send_last: Callable[[bytes], None] | None = None) -> None:
        if not self._has_sent_headers:
            self._queue_headers([])
        await super()._write(data, send_last)

    async def send_reply(self, reply: Any) -> None:
        """Finish a call with its only reply. A small one leaves in one write with the headers and the status."""
        await self._write(self._encode(reply), self._send_last)

    def _send_last(self, data: bytes) -> None:
        self._connection.h2.send_data(self._stream.id, data)
        self.finish(Status.OK)

    def finish(self, status: Status, text: str = "", metadata: Headers | None = None) -> None:
        """Send the call's status."""
        headers = [] if self._has_sent_headers else response_headers()
        headers += _status_trailers(status, text)
        headers += metadata or []
        _end_stream(self._stream, headers, reset=status is not Status.OK)

    def reset(self) -> None:
        """Abort the call without a status."""
        self.scope.cancel()
        if self._stream.closable:
            self._stream.reset_nowait(ErrorCodes.CANCEL)

    def close(self) -> None:
        """End the requests for any task that outlives the handler."""
        self._end_input(ConnectionError("the call has ended"))
