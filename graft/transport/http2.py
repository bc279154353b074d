"""A hardened version of grpclib's HTTP/2 protocol.

It advertises its limits, rate-limits control frames (ping, settings and reset floods are common attacks), and ignores
events that grpclib does not know. After a graceful GOAWAY, which a proxy sends when it reloads, open streams
finish. A malformed or surplus stream is reset, and counts as a control frame.
"""

from __future__ import annotations

import logging
import ssl
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from itertools import count
from typing import Any

import trio
from grpclib.config import Configuration
from grpclib.protocol import AbstractHandler, Connection, EventsProcessor, H2Protocol, Stream
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.errors import ErrorCodes
from h2.events import (
    ConnectionTerminated,
    DataReceived,
    Event,
    PingAckReceived,
    PingReceived,
    RemoteSettingsChanged,
    StreamReset,
)
from h2.exceptions import H2Error, StreamClosedError
from h2.settings import SettingCodes, Settings
from h2.stream import StreamState

from graft.errors import Denied
from graft.transport.alerts import CERTIFICATE_REJECTED, MAX_REASON_CHARS, alert_name
from graft.transport.grpclib_adapter import (
    GoingAway,
    StreamRejected,
    TolerantConnection,
    is_in_header_block,
    max_inbound_window,
    partial_frame,
)
from graft.transport.header_cache import CachingDecoder, CachingEncoder
from graft.transport.headers import Headers
from graft.transport.limits import Limits
from graft.transport.responses import SHUTTING_DOWN
from graft.transport.sockets import SocketTransport

log = logging.getLogger(__name__)

CONTROL_EVENTS = (PingReceived, RemoteSettingsChanged, StreamReset, GoingAway)
ACCEPT_ENCODING = ("grpc-accept-encoding", "identity,gzip")
CONTROL_SECONDS = 10.0
MAX_FRAME_BYTES = 256 * 1024
MAX_HEADER_BYTES = 32 * 1024
SMALL_BYTES = 128  # smaller reads that produce no event count as control frames
FRAME_HEADER = 9  # bytes: length, type, flags, stream
PLAIN_DATA = b"\0\0"  # type and flags of a DATA frame without padding or END_STREAM
SENDING = (StreamState.OPEN, StreamState.HALF_CLOSED_REMOTE)

KEEPALIVE_PAYLOAD = bytes(8)
MAX_TIMED_PINGS = 64  # A peer may send data, but never acknowledge a ping.
_ping_ids = count(1)  # 0 is for keepalive

ViolationCallback = Callable[[str, str], None]  # reason, text


def _h2_config(client_side: bool) -> H2Configuration:
    """Return grpclib's h2 configuration, with inbound header validation enabled on servers."""
    return H2Configuration(
        client_side=client_side,
        header_encoding="ascii",
        validate_inbound_headers=not client_side,
        validate_outbound_headers=False,
        normalize_inbound_headers=False,
        normalize_outbound_headers=False,
    )


def response_headers(http_status: int = 200) -> Headers:
    return [(":status", str(http_status)), ("content-type", "application/grpc"), ACCEPT_ENCODING]


def _is_control(event: Event) -> bool:
    """Return whether an event counts towards the flood limit. An empty frame may end a request, once per stream."""
    if isinstance(event, DataReceived):
        return not event.data and event.stream_ended is None
    return isinstance(event, CONTROL_EVENTS)


class StreamRefused(ConnectionError):
    """The server has not processed a stream, so its request can be repeated on another connection."""

    def __init__(self) -> None:
        super().__init__(SHUTTING_DOWN)


class Signal:
    """A stand-in for an asyncio.Event that runs a callback when grpclib sets it."""

    def __init__(self, callback: Callable[[], object]) -> None:
        self.set = callback


class GraftStream(Stream):
    encoding = "gzip"  # for incoming compressed messages


class GraftConnection(Connection):
    caller: Any = None  # the authenticated client; server side only
    stream_close_waiter: Any  # grpclib sets it whenever a stream is released

    def __init__(self, h2: H2Connection, transport: SocketTransport, config: Configuration, limits: Limits) -> None:
        super().__init__(h2, transport, config=config)
        self.h2, self.transport, self.limits = h2, transport, limits
        self.stream_released = trio.lowlevel.ParkingLot()  # calls that are waiting for a free stream

    def create_stream(self, **arguments: Any) -> GraftStream:
        return GraftStream(self, self.h2, self.transport, **arguments)

    def flush(self) -> None:
        if not self.is_closing():  # grpclib does not check
            super().flush()


class _Processor(EventsProcessor):
    def process(self, event: Event) -> None:
        process = getattr(self, "processors", {}).get(type(event))
        if process is not None:  # unknown events are legal: informational headers, extension frames
            process(event)

    def process_data_received(self, event: DataReceived) -> None:
        if event.flow_controlled_length:  # grpclib mistakes an empty frame for EOF
            super().process_data_received(event)


class GraftProtocol(H2Protocol):
    """An HTTP/2 connection.

    Attributes:
        on_violation: Called with a reason and a message when the peer causes the connection or a stream to end.
        alert: The peer's last TLS alert, such as `UNKNOWN_CA`.
        certificate_rejection: The peer's reason for rejecting our certificate.
        direct: Data callbacks by stream id. They bypass h2 and grpclib, which are five times slower for small messages.
    """

    transport: SocketTransport
    processor: EventsProcessor
    connection: GraftConnection

    def __init__(
        self, handler: AbstractHandler, limits: Limits, *, client_side: bool, on_violation: ViolationCallback
    ) -> None:
        config = Configuration(
            http2_connection_window_size=limits.connection_window_bytes,
            http2_stream_window_size=limits.stream_window_bytes,
        )
        super().__init__(handler, config, _h2_config(client_side))
        self.limits, self.on_violation = limits, on_violation
        self.ready = trio.Event()  # set on the peer's first HTTP/2 event
        self.going_away = trio.Event()  # set once the server accepts no new streams; client side only
        self.lost = trio.Event()
        self._keepalive_timeout_seconds = limits.keepalive_timeout_seconds
        self._data_arrived = trio.Event()  # since the latest keepalive ping
        self.last_call_at = trio.current_time()  # when the latest call finished; server side only
        self.on_writable: list[Callable[[], None]] = []
        self._pending_pings: dict[bytes, trio.Event] = {}  # by payload
        self._keepalives_sent_at: deque[float] = deque(maxlen=MAX_TIMED_PINGS)  # They are acknowledged in order.
        self.round_trip_seconds: float | None = None  # The latest keepalive ping took this long.
        self.direct: dict[int, Callable[[bytes], None]] = {}
        self._unacknowledged: dict[int, int] = {}  # bytes by `direct` stream id; 0 is the connection
        self.alert = ""
        self.certificate_rejection: bytes | None = None
        self._control_frames, self._counting_since = 0, trio.current_time()

    def connection_made(self, transport: Any) -> None:
        self.transport = transport
        limits = self.limits
        h2 = TolerantConnection(config=self.h2_config)
        h2.encoder = CachingEncoder()
        h2.decoder = CachingDecoder()
        h2.local_settings = Settings(
            client=self.h2_config.client_side,
            initial_values={
                SettingCodes.HEADER_TABLE_SIZE: 4096,
                SettingCodes.MAX_CONCURRENT_STREAMS: limits.max_calls,
                SettingCodes.INITIAL_WINDOW_SIZE: limits.stream_window_bytes,
                SettingCodes.MAX_FRAME_SIZE: MAX_FRAME_BYTES,
                SettingCodes.MAX_HEADER_LIST_SIZE: MAX_HEADER_BYTES,
                SettingCodes.ENABLE_PUSH: 0,
            },
        )
        h2.max_inbound_frame_size = MAX_FRAME_BYTES
        h2.decoder.max_header_list_size = MAX_HEADER_BYTES
        h2.initiate_connection()
        h2.increment_flow_control_window(limits.connection_window_bytes - 65535)
        self.connection = GraftConnection(h2, transport, self.config, limits)
        self.connection.stream_close_waiter = Signal(self._on_streams_changed)
        self.connection.flush()
        # grpclib's keepalive needs asyncio, so `Connection.initialize`, which only starts it, is never called.
        transport.start_soon(self._keep_alive)
        self.processor = _Processor(self.handler, self.connection)

    def data_received(self, data: bytes) -> None:
        if self.connection.is_closing():
            return
        self._data_arrived.set()  # any data proves liveness; the ack may be queued behind it
        if self.direct and not (data := self._deliver_direct(data)):
            return
        try:
            events = self.connection.feed(data)
        except (H2Error, ValueError, IndexError, KeyError) as error:
            return self.reject("protocol", f"invalid HTTP/2: {error}")
        if any(map(self._is_certificate_rejection, events)):
            return self.processor.close("our certificate was rejected")
        if events:
            self.ready.set()
        elif len(data) < SMALL_BYTES:
            self._control_frames += 1  # frames for closed streams, or a trickle of bytes
        if self._frame_too_large():
            return self.reject("protocol", f"frame exceeds {MAX_FRAME_BYTES} bytes")
        self.connection.flush()
        for event in events:
            if _is_control(event):
                self._control_frames += 1
            if isinstance(event, PingAckReceived):
                self._ping_acknowledged(event.ping_data)
            if isinstance(event, StreamRejected):
                self.on_violation("protocol", f"reset a stream: {event.text}")
            # A client's GOAWAY concerns only pushed streams. It closes the connection itself once it has its replies.
            if isinstance(event, GoingAway) and self.h2_config.client_side:
                self._drain(event.last_stream_id)
            try:
                self.processor.process(event)
            except Exception:
                self._abort_on_error()
                return
        self._replenish_window()
        self.connection.flush()
        if self._control_frames > self.limits.max_controls:
            now = trio.current_time()
            if now - self._counting_since < CONTROL_SECONDS:
                return self.reject("flood", f"more than {self.limits.max_controls} control frames in ten seconds")
            self._control_frames, self._counting_since = 0, now

    def _drain(self, last_stream_id: int) -> None:
        """Fail the streams that the server will not process, and let the others finish."""
        self.going_away.set()
        for id, stream in list(self.processor.streams.items()):
            if id > last_stream_id and stream.wrapper is not None:
                stream.wrapper.cancel(StreamRefused())
        self._on_streams_changed()

    def _on_streams_changed(self) -> None:
        """Wake the calls that wait for a stream, and close a connection that has drained."""
        self.connection.stream_released.unpark_all()
        if self.going_away.is_set() and not self.processor.streams:
            self.go_away()

    def _replenish_window(self) -> None:
        """Replenish a client's connection window, so that one unread stream cannot block the others."""
        if self.h2_config.client_side and not self.connection.is_closing():
            h2 = self.connection.h2
            window = max_inbound_window(h2)
            used = window - h2.inbound_flow_control_window
            if used >= window // 4:
                h2.increment_flow_control_window(used)

    def _deliver_direct(self, data: bytes) -> bytes:
        """Deliver leading complete DATA frames to `direct` streams, and return the rest for h2 to process in order."""
        if partial_frame(self.connection.h2) or is_in_header_block(self.connection.h2):
            return data
        offset = 0
        while data[offset + 3 : offset + 5] == PLAIN_DATA:
            id, end = (
                int.from_bytes(data[offset + 5 : offset + 9], "big"),
                offset + 9 + int.from_bytes(data[offset : offset + 3], "big"),
            )
            deliver = self.direct.get(id)
            # empty frames must count towards the flood limit
            if deliver is None or end > len(data) or end == offset + FRAME_HEADER:
                break
            self._acknowledge(id, end - offset - FRAME_HEADER)
            try:
                deliver(data[offset + FRAME_HEADER : end])
            except Exception:
                return self._abort_on_error()
            if self.connection.is_closing():
                return b""
            offset = end
        return data[offset:]

    def _acknowledge(self, id: int, size: int) -> None:
        """Send WINDOW_UPDATE for the stream and the connection after each quarter of a stream window."""
        for window in (id, 0):
            pending = self._unacknowledged.get(window, 0) + size
            if pending >= self.limits.stream_window_bytes // 4:
                self.transport.write(b"\0\0\4\x08\0" + window.to_bytes(4, "big") + pending.to_bytes(4, "big"))
                pending = 0
            self._unacknowledged[window] = pending

    def send_data(self, id: int, data: bytes) -> int:
        """Send one DATA frame within the flow-control window, and return the number of bytes sent.

        This bypasses h2 except for window accounting. Raises H2Error if the stream is closed.
        """
        connection, h2 = self.connection, self.connection.h2
        size = min(h2.local_flow_control_window(id), h2.max_outbound_frame_size, len(data))
        stream = h2.streams[id]
        if stream.state_machine.state not in SENDING:
            raise StreamClosedError(id)
        if size <= 0:
            return 0
        h2.outbound_flow_control_window -= size
        stream.outbound_flow_control_window -= size
        connection.data_send_process()
        header = size.to_bytes(3, "big") + PLAIN_DATA + id.to_bytes(4, "big")
        self.transport.write(h2.data_to_send() + header + data[:size])  # h2 may still have the headers buffered
        return size

    def unregister(self, id: int) -> None:
        """Unregister a `direct` stream."""
        self.direct.pop(id, None)
        self._unacknowledged.pop(id, None)

    def _abort_on_error(self) -> bytes:
        """Log an unexpected exception and close only this connection."""
        log.exception("error on the connection with %s", self.transport.address)
        self.reject("internal", "failed to handle a connection event")
        return b""

    def _is_certificate_rejection(self, event: Event) -> bool:
        if (
            not isinstance(event, ConnectionTerminated)
            or event.error_code != CERTIFICATE_REJECTED
            or self.ready.is_set()
        ):
            return False
        self.certificate_rejection = event.additional_data or b""
        return True

    def _frame_too_large(self) -> bool:
        """Check the pending frame's length early, since h2 would first buffer up to 16 MiB."""
        pending = partial_frame(self.connection.h2)
        return len(pending) >= 9 and int.from_bytes(pending[:3], "big") > MAX_FRAME_BYTES

    def _ping_acknowledged(self, payload: bytes | None) -> None:
        if payload in self._pending_pings:
            self._pending_pings[payload].set()
        elif payload == KEEPALIVE_PAYLOAD and self._keepalives_sent_at:
            self.round_trip_seconds = trio.current_time() - self._keepalives_sent_at.popleft()

    async def _keep_alive(self) -> None:
        """Ping the peer periodically, and close the connection if it stays silent."""
        while True:
            await trio.sleep(self.limits.keepalive_interval_seconds)
            if self.connection.is_closing():
                return
            self._data_arrived = trio.Event()
            with suppress(H2Error):  # already closed
                self.connection.h2.ping(KEEPALIVE_PAYLOAD)
                self._keepalives_sent_at.append(trio.current_time())
            self.connection.flush()
            with trio.move_on_after(self._keepalive_timeout_seconds):
                await self._data_arrived.wait()
            await trio.lowlevel.checkpoint()  # if this process was stalled, let the reader catch up first
            if not self._data_arrived.is_set():
                self.connection.close()

    def call_started(self, method: str) -> None:
        """Relax the keepalive for a worker's stream. It has its own heartbeats, which tolerate a busy process."""
        if method == "Workflows/Attach":
            self._keepalive_timeout_seconds = max(self._keepalive_timeout_seconds, self.limits.stall_seconds)

    async def ping(self, seconds: float) -> bool:
        """Return whether the peer acknowledges a ping in time, which proves that its process is responsive."""
        data = next(_ping_ids).to_bytes(8, "big")
        acknowledged = self._pending_pings[data] = trio.Event()
        try:
            if self.lost.is_set() or self.connection.is_closing():
                return False
            self.connection.h2.ping(data)
            self.connection.flush()
            with trio.move_on_after(seconds):
                await acknowledged.wait()
        except H2Error:
            pass  # already closed
        finally:
            del self._pending_pings[data]
        return acknowledged.is_set()

    def resume_writing(self) -> None:
        super().resume_writing()
        for wake in self.on_writable:
            wake()

    def reject(self, reason: str, text: str) -> None:
        """Report a violation and close the connection."""
        self.on_violation(reason, text)
        self.go_away(ErrorCodes.PROTOCOL_ERROR, text)

    def go_away(self, code: ErrorCodes = ErrorCodes.NO_ERROR, reason: str = "closed locally") -> None:
        """Send GOAWAY and terminate all streams."""
        if not self.connection.is_closing():
            try:
                self.connection.h2.close_connection(code)
                self.connection.flush()
            except H2Error:
                pass  # already closed
        self.processor.close(reason)

    def connection_lost(self, exc: BaseException | None) -> None:
        self.alert = alert_name(exc)
        if self.alert:
            self.on_violation("tls", f"the peer sent the TLS alert {self.alert.lower().replace('_', ' ')}")
        elif isinstance(exc, ssl.SSLError):
            self.on_violation("tls", f"data was corrupted or replayed in transit: {exc.reason or exc}")
        if hasattr(self, "processor"):
            self.processor.close("Connection lost")
            self.connection.stream_released.unpark_all()
        self.lost.set()


def encode_rejection(error: Denied) -> bytes:
    """Encode the server's entire response to a client that it rejects after the TLS handshake."""
    h2 = H2Connection(config=H2Configuration(client_side=False))
    h2.initiate_connection()
    h2.close_connection(
        CERTIFICATE_REJECTED, additional_data=f"{error.reason} {error.message}"[:MAX_REASON_CHARS].encode()
    )
    return h2.data_to_send()
