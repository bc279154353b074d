"""A low-overhead bidirectional gRPC stream that needs no task to receive.

grpclib's streams take several loop iterations per message, which would dominate the cost of replicating a command.
`PeerStream` replaces the objects that grpclib notifies (`buffer`, `wrapper` and the events), and delivers messages
synchronously as the socket is read. Clients also use it to send many small messages.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any

import trio
from grpclib.const import Status
from grpclib.exceptions import GRPCError
from grpclib.metadata import encode_grpc_message
from h2.errors import ErrorCodes
from h2.exceptions import H2Error

from graft.namespaces import DEFAULT_NAMESPACE
from graft.transport.call_messages import take_payload
from graft.transport.headers import request_headers
from graft.transport.http2 import GraftProtocol, GraftStream, Signal, response_headers
from graft.transport.namespacing import add_namespace

Receiver = Callable[[bytes], None]


class StreamClosed(Exception):
    """The stream is closed. The message gives the reason."""


class PeerStream:
    """One end of a stream.

    Read the first message with `receive_first`, then register a callback with `deliver_to`. A malformed message closes
    the whole connection.
    """

    def __init__(self, protocol: GraftProtocol, stream: GraftStream, release: Callable[[], Any]) -> None:
        self.closed = trio.Event()
        self.close_reason = ""
        self.on_close: Callable[[], None] = lambda: None
        self.protocol, self._stream, self._release = protocol, stream, release
        assert stream.id is not None
        self._id = stream.id
        self._limits, self._h2 = protocol.limits, protocol.connection.h2
        self._incoming = bytearray()
        self._undelivered: list[bytes] = []
        self._receiver: Receiver | None = None
        self._woken = trio.Event()
        self._arrived = trio.Event()
        patched: Any = stream
        patched.buffer = patched.wrapper = self
        patched.window_updated = Signal(self._wake)
        patched.headers_received = Signal(self._on_headers)
        patched.trailers_received = Signal(self._on_headers)
        protocol.on_writable.append(self._wake)
        protocol.direct[self._id] = self._feed

    @classmethod
    def open(
        cls,
        protocol: GraftProtocol,
        method: str,
        namespace: str = DEFAULT_NAMESPACE,
        metadata: Iterable[tuple[str, str]] = (),
    ) -> PeerStream:
        """Open an outgoing stream. Raises H2Error at the stream limit, or StreamClosed if the connection is closed."""
        connection = protocol.connection
        if connection.is_closing():  # grpclib has dropped its transport
            raise StreamClosed("the connection is closed")
        stream = connection.create_stream()
        h2 = connection.h2
        id = h2.get_next_available_stream_id()
        h2.send_headers(id, [*add_namespace(request_headers(method), namespace), *metadata])
        stream.init_stream(id, connection)
        peer_stream = cls(protocol, stream, protocol.processor.register(stream))
        connection.flush()
        return peer_stream

    # grpclib callbacks

    def add(self, data: bytes, ack_size: int) -> None:
        """Receive data and acknowledge it immediately, since the receiver only queues messages."""
        if self.protocol.connection.is_closing():
            return
        self._h2.acknowledge_received_data(ack_size, self._id)
        self._feed(data)

    def _feed(self, data: bytes) -> None:
        """Buffer `data` and deliver any complete messages."""
        self._incoming += data
        while self._incoming:
            try:
                payload = take_payload(self._incoming, self._limits, self._stream.encoding)
            except GRPCError as error:
                return self.protocol.reject("message", error.message or "")
            if payload is None:
                break
            self._deliver(payload)

    def _deliver(self, payload: bytes) -> None:
        if self.closed.is_set():
            return
        if self._receiver is not None:
            self._receiver(payload)
        else:
            self._undelivered.append(payload)
            self._arrived.set()

    def eof(self) -> None:
        if self._incoming:
            self.protocol.on_violation("message", "the message is truncated")
        self._mark_closed(self._rejection() or "the peer closed the stream")

    def cancel(self, error: Exception) -> None:
        """Handle a stream reset or a lost connection."""
        self._mark_closed(self._rejection() or str(error))

    def unacked_size(self) -> int:
        return 0

    def _on_headers(self) -> None:
        if self._rejection():
            self._mark_closed(self._rejection())

    def metadata(self) -> dict[str, str]:
        """Return the peer's headers and trailers."""
        return dict([*(self._stream.headers or ()), *(self._stream.trailers or ())])

    def has_status(self, status: Status) -> bool:
        return self.metadata().get("grpc-status") == str(status.value)

    def _rejection(self) -> str:
        """Describe the peer's error status, or return "" if there is none."""
        values = self.metadata()
        status = values.get("grpc-status", "0")
        if status != "0":
            return f"{values.get('grpc-message', 'rejected')} (status {status})"
        if values.get(":status", "200") != "200":
            return f"HTTP status {values[':status']}"
        return ""

    def _mark_closed(self, reason: str) -> None:
        if not self.closed.is_set():
            self.close_reason = reason
            self.closed.set()
            self._arrived.set()
            self._wake()
            self.on_close()

    def _wake(self) -> None:
        self._woken.set()

    # Public interface

    async def receive_first(self) -> bytes:
        """Wait for the first message. Raises StreamClosed."""
        await self._arrived.wait()
        if not self._undelivered:
            raise StreamClosed(self.close_reason)
        return self._undelivered.pop(0)

    def deliver_to(self, receiver: Receiver) -> None:
        self._receiver = receiver
        for payload in self._undelivered:
            receiver(payload)
        self._undelivered.clear()

    def accept(self) -> None:
        """Accept an incoming stream. Raises StreamClosed."""
        try:
            self._h2.send_headers(self._id, response_headers())
        except H2Error as error:  # the connection has closed
            raise StreamClosed(str(error)) from None

    def reject(self, status: Status, text: str) -> None:
        """Reject an incoming stream with a trailers-only response."""
        headers = [*response_headers(), ("grpc-status", str(status.value)), ("grpc-message", encode_grpc_message(text))]
        if self._stream.closable:
            with suppress(H2Error):  # already closed
                self._h2.send_headers(self._id, headers, end_stream=True)
        self.close(ErrorCodes.NO_ERROR)

    async def send(self, data: bytes) -> None:
        """Send framed data, waiting for flow control and the socket. Raises StreamClosed."""
        while data := self.write(data):
            await self.wait_writable()

    async def wait_writable(self) -> None:
        """Wait until the stream may be writable again, or has closed."""
        self._woken = trio.Event()
        await self._woken.wait()

    def write(self, data: bytes) -> bytes:
        """Send as much framed data as possible without blocking, and return the rest. Raises StreamClosed."""
        connection = self.protocol.connection
        while data:
            if self.closed.is_set() or connection.is_closing():
                raise StreamClosed(self.close_reason or "the connection is closed")
            try:
                sent = self.protocol.send_data(self._id, data) if connection.write_ready.is_set() else 0
            except H2Error as error:
                raise StreamClosed(str(error)) from None
            if not sent:
                break
            data = data[sent:]
        return data

    async def is_alive(self, seconds: float) -> bool:
        """Ping the peer and return whether it responds. Close the connection if it does not."""
        if not self.closed.is_set() and await self.protocol.ping(seconds):
            return True
        if not self.closed.is_set():
            self.protocol.go_away(reason="superseded by another process")
        return False

    def close(self, code: ErrorCodes = ErrorCodes.CANCEL) -> None:
        """Close the stream but not the connection. If the peer is still sending, reset it with `code`."""
        self._mark_closed("closed locally")
        if self._wake in self.protocol.on_writable:
            self.protocol.on_writable.remove(self._wake)
        self.protocol.unregister(self._id)
        if self._id in self.protocol.processor.streams:
            if self._stream.closable:
                with suppress(H2Error):  # already closed
                    self._h2.reset_stream(self._id, error_code=code)
            self._release()
        self.protocol.connection.flush()
