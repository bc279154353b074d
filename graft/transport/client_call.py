"""The client side of one gRPC call, on Trio.

grpclib's own client needs an asyncio loop, and importing trio-asyncio to provide one would patch asyncio throughout the
application. Like `PeerStream`, a call instead replaces the objects that grpclib's HTTP/2 layer notifies.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import AsyncIterable, Callable, Sequence
from contextlib import suppress
from typing import Any, Final

import trio
from grpclib.const import Status
from grpclib.exceptions import GRPCError
from grpclib.metadata import decode_grpc_message, decode_metadata, encode_timeout
from h2.errors import ErrorCodes
from h2.exceptions import H2Error, TooManyStreamsError

from graft.errors import GraftError, Unreachable
from graft.transport import framing
from graft.transport.bridge import QUEUE_CAPACITY, unwrap
from graft.transport.compatibility import ReplyCodec, missing_method
from graft.transport.http2 import ACCEPT_ENCODING, GraftProtocol, Signal, request_headers
from graft.transport.lineage import SupersededClusters
from graft.transport.methods import Method
from graft.transport.namespacing import add_namespace
from graft.transport.statuses import status_to_error

CODEC: Final = ReplyCodec()
STATUSES: Final = {str(status.value): status for status in Status}
HTTP_STATUSES: Final = {
    "400": Status.INTERNAL,
    "401": Status.UNAUTHENTICATED,
    "403": Status.PERMISSION_DENIED,
    "404": Status.UNIMPLEMENTED,
    **dict.fromkeys(("429", "502", "503", "504"), Status.UNAVAILABLE),
}
"""gRPC's interpretation of HTTP errors, which come from proxies."""


class ClientCall:
    """A call, and an async iterator of its replies. It must be closed.

    Every error is raised by the iterator, after the replies that preceded it. Data is acknowledged only as it is read,
    so a slow reader applies backpressure to the server.
    """

    def __init__(
        self,
        protocol: GraftProtocol,
        address: str,
        method: Method,
        seconds: float | None,
        namespace: str,
        superseded: SupersededClusters,
    ) -> None:
        self._namespace, self._superseded = namespace, superseded
        self._protocol, self._connection = protocol, protocol.connection
        self._address, self._method, self._seconds = address, method, seconds
        self._deadline = math.inf if seconds is None else trio.current_time() + seconds
        self._stream: Any = self._connection.create_stream()
        self._release: Callable[[], None] = lambda: None
        self._unread: deque[tuple[bytes, int]] = deque()  # data, and its size for flow control
        self._incoming = bytearray()  # acknowledged, but not decoded yet
        self._readable, self._writable = trio.lowlevel.ParkingLot(), trio.lowlevel.ParkingLot()
        self._sending = trio.CancelScope()
        self._is_finished = False
        self._error: BaseException | None = None

    # Sending

    async def send(self, request: Any) -> None:
        """Send the request, or for a client stream each item of an async iterable, and half-close the stream."""
        try:
            with self._sending:
                if self._method.client_streaming:
                    await self._open()
                    await self._send_stream(request)
                else:
                    data = self._encode([request])
                    await self._open()
                    await self._write(data, end=True)
        except Exception as error:
            self._finish(self._translate(unwrap(error)))

    async def _open(self) -> None:
        """Queue the headers, as soon as the server allows another stream."""
        connection, stream = self._connection, self._stream
        headers = request_headers(
            f"{self._method.service}/{self._method.name}",
            "https" if connection.transport.get_extra_info("ssl_object") else "http",
            "localhost" if self._address.startswith("unix:") else self._address,
            self._method.package,
        )
        headers = [*add_namespace(headers, self._namespace), ("grpc-encoding", "gzip"), ACCEPT_ENCODING]
        headers += self._superseded.request_headers
        if self._seconds is not None:
            headers.append(("grpc-timeout", encode_timeout(self._seconds)))
        while True:
            await self._check_open()
            id = connection.h2.get_next_available_stream_id()
            with suppress(TooManyStreamsError):
                connection.h2.send_headers(id, headers)
                break
            await connection.stream_released.park()
        stream.init_stream(id, connection)
        stream.buffer = stream.wrapper = self
        stream.window_updated = Signal(self._wake_sender)
        stream.headers_received = Signal(self._check_headers)
        self._release = self._protocol.processor.register(stream)

    async def _check_open(self) -> None:
        await trio.lowlevel.checkpoint_if_cancelled()
        if self._connection.is_closing():
            raise ConnectionError("Connection lost")

    async def _send_stream(self, requests: AsyncIterable[Any]) -> None:
        """Send `requests`, batching those that are available at once."""
        send, receive = trio.open_memory_channel[Any](QUEUE_CAPACITY)

        async def produce() -> None:
            async for request in requests:
                try:
                    send.send_nowait(request)
                except trio.WouldBlock:
                    await send.send(request)
            send.close()  # not after an error, or the server would take the stream for complete

        self._connection.flush()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(produce)
            async for first in receive:
                others = [receive.receive_nowait() for _ in range(receive.statistics().current_buffer_used)]
                await self._write(self._encode([first, *others]))
        await self._check_open()
        self._connection.h2.end_stream(self._stream.id)
        self._connection.flush()

    def _encode(self, requests: Sequence[Any]) -> bytes:
        payloads = (CODEC.encode(request, self._method.request) for request in requests)
        return b"".join(framing.encode(payload, self._protocol.limits, may_compress=True) for payload in payloads)

    async def _write(self, data: bytes, *, end: bool = False) -> None:
        connection, h2, offset = self._connection, self._connection.h2, 0
        while offset < len(data):
            await self._check_open()
            size = min(h2.local_flow_control_window(self._stream.id), h2.max_outbound_frame_size)
            if size > 0 and connection.write_ready.is_set():
                chunk, offset = data[offset : offset + size], offset + size
                h2.send_data(self._stream.id, chunk, end_stream=end and offset >= len(data))
                connection.flush()
            else:
                await self._wait_writable()

    async def _wait_writable(self) -> None:
        self._protocol.on_writable.append(self._wake_sender)
        try:
            self._connection.flush()
            await self._writable.park()
        finally:
            self._protocol.on_writable.remove(self._wake_sender)

    def _wake_sender(self) -> None:
        self._writable.unpark_all()

    # grpclib callbacks

    def add(self, data: bytes, ack_size: int) -> None:
        self._unread.append((b"" if self._is_finished else data, ack_size))
        self._readable.unpark_all()

    def eof(self) -> None:
        trailers = dict(self._stream.trailers or self._stream.headers or ())
        status = STATUSES.get(trailers.get("grpc-status", ""))
        if status is None:
            self._finish(self._status_error(Status.UNKNOWN, "the response has no valid grpc-status"))
        elif status is Status.OK:
            self._finish(None)
        else:
            self._finish(self._status_error(status, decode_grpc_message(trailers.get("grpc-message", ""))))

    def cancel(self, error: Exception) -> None:
        """Handle a stream reset or a lost connection."""
        self._finish(self._unreachable(error))

    def unacked_size(self) -> int:
        return sum(size for _, size in self._unread)

    def _check_headers(self) -> None:
        self._superseded.record(self._stream.headers)
        headers = dict(self._stream.headers)
        status, content_type = headers.get(":status", ""), headers.get("content-type")
        if status != "200":
            self._finish(self._status_error(HTTP_STATUSES.get(status, Status.UNKNOWN), f"HTTP status {status}"))
        elif "grpc-status" not in headers and content_type not in ("application/grpc", "application/grpc+proto"):
            self._finish(self._status_error(Status.UNKNOWN, f"the response has the content type {content_type}"))

    # Receiving

    def __aiter__(self) -> ClientCall:
        return self

    async def __anext__(self) -> Any:
        await trio.lowlevel.checkpoint_if_cancelled()
        while (reply := self._decode_reply()) is None:
            if self._unread:
                data, size = self._unread.popleft()
                self._incoming += data
                if not self._connection.is_closing():
                    self._connection.ack(self._stream.id, size)
            elif not self._is_finished:
                with trio.move_on_at(self._deadline) as scope:
                    await self._readable.park()
                if scope.cancelled_caught:
                    self._finish(self._unreachable("deadline exceeded"))
            elif self._error is not None:
                raise self._error
            elif self._incoming:
                raise self._status_error(Status.INVALID_ARGUMENT, "the message is truncated")
            else:
                raise StopAsyncIteration
        return reply

    def _decode_reply(self) -> Any:
        """Remove the first reply from the buffer, or return None if it is incomplete."""
        buffer, start = self._incoming, framing.HEADER.size
        if len(buffer) < start:
            return None
        compressed, length = framing.HEADER.unpack_from(buffer)
        try:
            framing.check_size(length, self._protocol.limits)
            if len(buffer) < start + length:
                return None
            payload = bytes(memoryview(buffer)[start : start + length])
            del buffer[: start + length]
            return framing.decode(payload, self._stream, CODEC, self._method.reply, compressed=compressed)
        except GRPCError as error:
            raise self._translate(error) from None

    # Finishing

    def close(self) -> None:
        """Release the stream, and cancel the call if it is still in progress."""
        if not self._is_finished:
            self._finish(self._unreachable("the call was interrupted"))
        if self._stream.id is not None and self._stream.closable:
            with suppress(H2Error):  # already closed
                self._connection.h2.reset_stream(self._stream.id, ErrorCodes.CANCEL)
        self._release()
        self._connection.flush()

    def _finish(self, error: BaseException | None) -> None:
        """Record the call's outcome, unless it already has one."""
        if not self._is_finished:
            self._is_finished, self._error = True, error
            self._sending.cancel()
            self._readable.unpark_all()

    def _translate(self, error: BaseException) -> BaseException:
        if isinstance(error, GRPCError):
            return status_to_error(error.status, error.message or "", None, self._address)
        return self._unreachable(error) if isinstance(error, OSError | H2Error) else error

    def _status_error(self, status: Status, message: str) -> GraftError:
        if status is Status.UNIMPLEMENTED:
            return missing_method(self._address)
        trailers = decode_metadata(self._stream.trailers or self._stream.headers or [])
        return status_to_error(status, message, trailers, self._address)

    def _unreachable(self, reason: object) -> Unreachable:
        return Unreachable(f"{self._address}: {reason}", address=self._address)
