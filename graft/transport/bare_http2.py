"""The client's end of gRPC over HTTP/2 (RFC 9113), without I/O: bytes go in, and bytes and replies come out.

It is for callers that cannot afford to import h2 and grpclib, or to pass each small message through them. It opens few
streams, asks for no compression, and leaves it to its user to time out.
"""

from __future__ import annotations

import struct
from collections import deque
from typing import Final

from attrs import Factory, define
from hpack import Decoder, Encoder, HPACKError

from graft.errors import Denied, GraftError, Rejected, Unreachable
from graft.transport.alerts import CERTIFICATE_REJECTED
from graft.transport.framing import HEADER, describe_excess, frame
from graft.transport.headers import Headers, SupersededClusters
from graft.transport.limits import Limits
from graft.transport.rate_limits import RATE_LIMITED
from graft.transport.responses import PROXY_HINT, SHUTTING_DOWN, headers_error, trailers_error

DATA, HEADERS, RST_STREAM, SETTINGS, PING, GOAWAY, WINDOW_UPDATE, CONTINUATION = 0, 1, 3, 4, 6, 7, 8, 9
END_STREAM, ACK, END_HEADERS, PADDED, PRIORITY = 1, 1, 4, 8, 32
HEADER_TABLE_SIZE, ENABLE_PUSH, INITIAL_WINDOW_SIZE = 1, 2, 4
REFUSED_STREAM: Final = 7
DEFAULT_WINDOW: Final = 65535
MAX_FRAME_BYTES: Final = 16384  # Every peer accepts this much, and sends no more unless it is told to.
MAX_BLOCK_BYTES: Final = 1 << 16
RESERVED_BIT: Final = 1 << 31

_FRAME: Final = struct.Struct(">IBI")  # the length together with the type, the flags, and the stream
_SETTING: Final = struct.Struct(">HI")


def _frame(kind: int, flags: int, stream: int, payload: bytes | bytearray = b"") -> bytes:
    return _FRAME.pack(len(payload) << 8 | kind, flags, stream) + payload


@define(eq=False)
class BareCall:
    """A call. Its user takes messages from `replies`, and reads `error` once it `is_finished`."""

    id: int
    window: int  # the bytes that the server will accept
    replies: deque[bytes] = Factory(deque)
    is_finished: bool = False
    error: GraftError | None = None
    unsent: bytearray = Factory(bytearray)
    ends_after_unsent: bool = False
    has_headers: bool = False
    is_rest_unread: bool = False  # True if the server has ended it without acting on the unanswered requests
    incoming: bytearray = Factory(bytearray)  # the beginning of a reply
    unacknowledged: int = 0  # the bytes that have arrived since the last update of the window


class BareHttp2:
    """A connection. Its user sends `preface()`, and then `outgoing` as soon as it `is_ready`.

    Attributes:
        is_ready: True once the server has spoken HTTP/2.
        is_going_away: True once the server accepts no new calls. Those in progress may still finish.
        certificate_rejection: The server's reason for rejecting our certificate.
    """

    def __init__(self, address: str, limits: Limits, superseded: SupersededClusters) -> None:
        self.outgoing = bytearray()
        self.is_ready = False
        self.is_going_away = False
        self.certificate_rejection: bytes | None = None
        self._address = address
        self._limits = limits
        self._superseded = superseded
        self._calls: dict[int, BareCall] = {}
        self._unsent_headers: deque[tuple[int, Headers]] = deque()  # with their streams
        self._next_id = 1
        self._window = DEFAULT_WINDOW
        self._initial_window = DEFAULT_WINDOW
        self._unacknowledged = 0
        self._incoming = bytearray()
        self._encoder = Encoder()
        self._decoder = Decoder()
        self._block = b""  # the headers so far, which may take several frames
        self._block_ends_stream = False

    def preface(self) -> bytes:
        limits = self._limits
        settings = _SETTING.pack(ENABLE_PUSH, 0) + _SETTING.pack(INITIAL_WINDOW_SIZE, limits.stream_window_bytes)
        increment = (limits.connection_window_bytes - DEFAULT_WINDOW).to_bytes(4)
        return (
            b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
            + _frame(SETTINGS, 0, 0, settings)
            + _frame(WINDOW_UPDATE, 0, 0, increment)
        )

    # Sending

    def open(self, headers: Headers) -> BareCall:
        call = self._calls[self._next_id] = BareCall(self._next_id, self._initial_window)
        self._next_id += 2
        self._unsent_headers.append((call.id, headers))
        self._send_headers()
        return call

    def _send_headers(self) -> None:
        # With a small window, nginx refuses a stream that precedes the acknowledgement of its settings. Headers that
        # follow it must respect the size of the server's table, so they cannot be encoded any earlier.
        while self.is_ready and self._unsent_headers:
            stream, headers = self._unsent_headers.popleft()
            block = self._encoder.encode([*headers, *self._superseded.request_headers], huffman=False)
            self.outgoing += _frame(HEADERS, END_HEADERS, stream, block)

    def queue(self, call: BareCall, message: bytes, *, is_last: bool = False) -> None:
        """Add a request, which `flush` moves to `outgoing`."""
        call.unsent += frame(message)
        call.ends_after_unsent = is_last

    def flush(self) -> None:
        """Move as much of the requests to `outgoing` as flow control allows. Call it only once `is_ready`."""
        for call in self._calls.values():
            while (size := min(len(call.unsent), call.window, self._window, MAX_FRAME_BYTES)) > 0:
                is_last = call.ends_after_unsent and size == len(call.unsent)
                self.outgoing += _frame(DATA, END_STREAM if is_last else 0, call.id, call.unsent[:size])
                del call.unsent[:size]
                call.window -= size
                self._window -= size

    # Receiving

    def receive(self, data: bytes) -> None:
        """Process bytes from the server. Raises ValueError if they are not valid."""
        buffer = self._incoming
        buffer += data
        while len(buffer) >= _FRAME.size:
            head, flags, stream = _FRAME.unpack_from(buffer)
            if head >> 8 > MAX_FRAME_BYTES:
                raise ValueError(f"a frame exceeds {MAX_FRAME_BYTES} bytes")
            end = _FRAME.size + (head >> 8)
            if len(buffer) < end:
                return
            payload = bytes(buffer[_FRAME.size : end])
            del buffer[:end]
            try:
                self._on_frame(head & 0xFF, flags, stream & ~RESERVED_BIT, payload)
            except (HPACKError, IndexError, struct.error) as error:
                raise ValueError(f"a frame is malformed: {error}") from None

    def _on_frame(self, kind: int, flags: int, stream: int, payload: bytes) -> None:
        call = self._calls.get(stream)
        if kind == DATA:
            self._on_data(call, flags, payload)
        elif kind in (HEADERS, CONTINUATION):
            self._on_headers(call, kind, flags, payload)
        elif kind == WINDOW_UPDATE and stream == 0:
            self._window += int.from_bytes(payload) & ~RESERVED_BIT
        elif kind == WINDOW_UPDATE and call is not None:
            call.window += int.from_bytes(payload) & ~RESERVED_BIT
        elif kind == SETTINGS and not flags & ACK:
            self._on_settings(payload)
        elif kind == PING and not flags & ACK:
            self.outgoing += _frame(PING, ACK, 0, payload)
        elif kind == RST_STREAM and call is not None:
            self._on_reset(call, int.from_bytes(payload))
        elif kind == GOAWAY:
            self._on_goaway(payload)

    def _on_data(self, call: BareCall | None, flags: int, payload: bytes) -> None:
        self._unacknowledged = self._acknowledge(0, self._unacknowledged + len(payload))
        if call is None:
            return
        call.unacknowledged = self._acknowledge(call.id, call.unacknowledged + len(payload))
        buffer = call.incoming
        buffer += _without_padding(flags, payload)
        while len(buffer) >= HEADER.size:
            is_compressed, size = HEADER.unpack_from(buffer)
            if problem := "a reply is compressed" if is_compressed else describe_excess(size, self._limits):
                raise ValueError(problem)
            if len(buffer) < HEADER.size + size:
                break
            call.replies.append(bytes(buffer[HEADER.size : HEADER.size + size]))
            del buffer[: HEADER.size + size]
        if flags & END_STREAM:
            self._finish(call, trailers_error({}, self._address))

    def _acknowledge(self, stream: int, size: int) -> int:
        """Update a window after each quarter of a stream's, and return the bytes that remain unacknowledged."""
        if size < self._limits.stream_window_bytes // 4:
            return size
        self.outgoing += _frame(WINDOW_UPDATE, 0, stream, size.to_bytes(4))
        return 0

    def _on_headers(self, call: BareCall | None, kind: int, flags: int, payload: bytes) -> None:
        if kind == HEADERS:
            self._block_ends_stream = bool(flags & END_STREAM)
            payload = _without_padding(flags, payload)[5 if flags & PRIORITY else 0 :]
        self._block += payload
        if len(self._block) > MAX_BLOCK_BYTES:
            raise ValueError(f"the headers exceed {MAX_BLOCK_BYTES} bytes")
        if not flags & END_HEADERS:
            return
        # Even the block of a finished call may change the table of the decoder.
        fields = [(str(name), str(value)) for name, value in self._decoder.decode(self._block)]
        self._block = b""
        headers = dict(fields)
        if call is None or headers.get(":status", "").startswith("1"):
            return
        is_first = not call.has_headers
        if is_first:
            call.has_headers = True
            self._superseded.record(fields)
            if (error := headers_error(headers, self._address)) is not None:
                call.is_rest_unread = isinstance(error, Denied)
                self._finish(call, error)
                return
        if self._block_ends_stream:
            error = trailers_error(headers, self._address)
            call.is_rest_unread = _leaves_rest_unread(error, is_first=is_first)
            self._finish(call, error)

    def _on_settings(self, payload: bytes) -> None:
        for setting, value in _SETTING.iter_unpack(payload):
            if setting == HEADER_TABLE_SIZE and value < self._encoder.header_table_size:
                self._encoder.header_table_size = value
            elif setting == INITIAL_WINDOW_SIZE:
                for call in self._calls.values():
                    call.window += value - self._initial_window
                self._initial_window = value
        self.outgoing += _frame(SETTINGS, ACK, 0)
        self.is_ready = True
        self._send_headers()

    def _on_reset(self, call: BareCall, code: int) -> None:
        if code == REFUSED_STREAM:
            self._refuse(call)
        else:
            text = f"{self._address}: the stream was reset with the error code {code}"
            self._finish(call, Unreachable(text, address=self._address, hint=PROXY_HINT))

    def _on_goaway(self, payload: bytes) -> None:
        last_id, code = struct.unpack_from(">II", payload)
        self.is_going_away = True
        if code == CERTIFICATE_REJECTED:
            self.certificate_rejection = payload[8:]
            return
        for call in list(self._calls.values()):
            if call.id > last_id & ~RESERVED_BIT:
                self._refuse(call)

    def _refuse(self, call: BareCall) -> None:
        call.is_rest_unread = not call.has_headers
        self._finish(call, Unreachable(f"{self._address}: {SHUTTING_DOWN}", address=self._address, sent=False))

    def _finish(self, call: BareCall, error: GraftError | None) -> None:
        del self._calls[call.id]
        call.error = error
        call.is_finished = True


def _leaves_rest_unread(error: GraftError | None, *, is_first: bool) -> bool:
    """Return whether a status is a denial before any response, or a rate limit, which waits for earlier replies."""
    return (is_first and isinstance(error, Denied)) or (isinstance(error, Rejected) and error.reason == RATE_LIMITED)


def _without_padding(flags: int, payload: bytes) -> bytes:
    return payload[1 : len(payload) - payload[0]] if flags & PADDED else payload
