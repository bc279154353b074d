"""The messages of a gRPC call, in both directions. `ClientCall` and `ServerCall` add its headers and status.

grpclib's streams need an asyncio loop, and take several of its iterations per message. A call instead replaces the
objects that grpclib's HTTP/2 layer notifies, and takes the same shortcuts past h2 as `PeerStream`. Unlike that, it
acknowledges data only as it is read, so a slow reader applies backpressure to the sender.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Final

import trio
from grpclib.const import Status
from grpclib.encoding.proto import ProtoCodec
from grpclib.exceptions import GRPCError

from graft.transport import call_messages
from graft.transport.http2 import GraftProtocol, Signal
from graft.transport.methods import Method

MAX_BATCH_MESSAGES: Final = 64

Send = Callable[[Any], Awaitable[None]]
Producer = Callable[[Send], Awaitable[None]]


class CallStream(ABC):
    """One end of a call. One task may read while another writes."""

    def __init__(self, protocol: GraftProtocol, stream: Any, method: Method) -> None:
        self.method = method
        self._protocol = protocol
        self._connection = protocol.connection
        self._stream = stream
        self._unread: deque[bytes] = deque()
        self._unacknowledged: deque[int] = deque()  # the flow-control size of each item of `_unread`
        self._incoming = bytearray()  # acknowledged, but not decoded yet
        self._may_bypass_h2 = False
        self._has_input_ended = False
        self._error: BaseException | None = None  # raised after the last message
        self._readable = trio.lowlevel.ParkingLot()
        self._writable = trio.lowlevel.ParkingLot()

    def _take_over_stream(self) -> None:
        self._stream.buffer = self
        self._stream.wrapper = self
        self._stream.window_updated = Signal(self._wake_sender)

    def _note_headers(self, headers: Mapping[str, str]) -> None:
        # A proxy may declare the length of the data, and h2 rejects the stream if it has seen less.
        self._may_bypass_h2 = "content-length" not in headers

    # grpclib callbacks

    def add(self, data: bytes, ack_size: int = 0) -> None:
        self._unread.append(b"" if self._has_input_ended else data)
        self._unacknowledged.append(ack_size)
        self._readable.unpark_all()

    @abstractmethod
    def eof(self) -> None:
        """Handle the end of the peer's messages."""

    @abstractmethod
    def cancel(self, error: Exception) -> None:
        """Handle a stream reset or a lost connection. This must cancel the task that writes."""

    def unacked_size(self) -> int:
        """Hand the unread data's share of the window to grpclib, which acknowledges it as it releases the stream."""
        size = sum(self._unacknowledged)
        self._unacknowledged.clear()
        return size

    # Receiving

    async def _receive(self, codec: ProtoCodec, message_type: type) -> Any:
        """Return the next message. Raises StopAsyncIteration, the call's error, or GRPCError for a malformed one."""
        await trio.lowlevel.checkpoint_if_cancelled()
        while True:
            if self._incoming:
                payload = call_messages.take_payload(self._incoming, self._protocol.limits, self._stream.encoding)
                if payload is not None:
                    return call_messages.decode(payload, codec, message_type)
            if self._unread:
                self._incoming += self._unread.popleft()
                size = self._unacknowledged.popleft() if self._unacknowledged else 0
                if size and not self._connection.is_closing():
                    self._connection.ack(self._stream.id, size)
            elif not self._has_input_ended:
                await self._wait_readable()
            elif self._error is not None:
                await trio.lowlevel.checkpoint_if_cancelled()
                raise self._error
            elif self._incoming:
                raise GRPCError(Status.INVALID_ARGUMENT, "the message is truncated")
            else:
                raise StopAsyncIteration

    async def _wait_readable(self) -> None:
        # Direct delivery acknowledges data on arrival, so it is only for a reader that has caught up.
        id = self._stream.id
        if self._may_bypass_h2:
            self._protocol.direct[id] = self.add
        try:
            await self._readable.park()
        finally:
            self._protocol.direct.pop(id, None)

    def _end_input(self, error: BaseException | None) -> None:
        if not self._has_input_ended:
            self._has_input_ended = True
            self._error = error
            self._protocol.unregister(self._stream.id)
            self._readable.unpark_all()

    # Sending

    @abstractmethod
    def _encode(self, message: Any) -> bytes:
        """Frame an outgoing message. Raises GRPCError if it is too large."""

    async def send_stream(self, produce: Producer) -> None:
        """Call `produce` with a function that sends a message. Those that are ready together leave in one write."""
        if self.method.is_incompressible:
            # These messages are pieces of a byte stream, and each has all the bytes that were ready.
            await produce(lambda message: self._write(self._encode(message)))
            return
        batches = _Batches()
        failure: Exception | None = None
        async with trio.open_nursery() as nursery:
            nursery.start_soon(batches.write_all, self._write)
            try:
                await produce(lambda message: batches.put(self._encode(message)))
            except Exception as error:
                failure = error  # The messages before it are still sent.
            batches.close()
        if failure is not None:
            raise failure

    async def _write(self, data: bytes, send_last: Callable[[bytes], None] | None = None) -> None:
        """Send data as flow control allows. `send_last` gets its last frame, to end the stream in the same write."""
        h2 = self._connection.h2
        id = self._stream.id
        offset = 0
        while offset < len(data):
            await self._check_open()
            size = min(h2.local_flow_control_window(id), h2.max_outbound_frame_size)
            if size <= 0 or not self._connection.write_ready.is_set():
                await self._wait_writable()
            elif send_last is not None and offset + size >= len(data):
                send_last(data[offset:])
                return
            else:
                offset += self._protocol.send_data(id, data[offset : offset + size])

    async def _check_open(self) -> None:
        if self._connection.is_closing():
            self.cancel(ConnectionError("Connection lost"))
        await trio.lowlevel.checkpoint_if_cancelled()

    async def _wait_writable(self) -> None:
        self._protocol.on_writable.append(self._wake_sender)
        try:
            self._connection.flush()
            await self._writable.park()
        finally:
            self._protocol.on_writable.remove(self._wake_sender)

    def _wake_sender(self) -> None:
        self._writable.unpark_all()


class _Batches:
    """A bounded queue of framed messages, whose consumer takes all of them at once."""

    def __init__(self) -> None:
        self._frames: list[bytes] = []
        self._is_closed = False
        self._producers = trio.lowlevel.ParkingLot()
        self._consumer = trio.lowlevel.ParkingLot()

    async def put(self, frame: bytes) -> None:
        await trio.lowlevel.checkpoint_if_cancelled()
        while len(self._frames) >= MAX_BATCH_MESSAGES:
            await self._producers.park()
        self._frames.append(frame)
        self._consumer.unpark()

    def close(self) -> None:
        self._is_closed = True
        self._consumer.unpark()

    async def write_all(self, write: Callable[[bytes], Awaitable[None]]) -> None:
        while self._frames or not self._is_closed:
            if self._frames:
                data = b"".join(self._frames)
                self._frames.clear()
                self._producers.unpark_all()
                await write(data)
            else:
                await self._consumer.park()
