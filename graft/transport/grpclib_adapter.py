"""The transport's only access to private names of h2 and hyperframe.

Review this module when upgrading either of them. tests/transport/test_grpclib_adapter.py checks that these names
still exist and that no other module uses any.
"""

from __future__ import annotations

from h2.connection import H2Connection
from h2.errors import ErrorCodes
from h2.events import Event, RequestReceived, StreamReset
from h2.exceptions import InvalidBodyLengthError, ProtocolError
from hyperframe.frame import DataFrame, Frame, GoAwayFrame, HeadersFrame


class UntracedConnection(H2Connection):
    """An h2 connection without the hex dump that h2 makes of every incoming frame, even when logging is disabled."""

    MAX_CLOSED_STREAMS = 4096  # remembered for late frames; h2's default costs each busy connection about 10 MiB

    def _receive_frame(self, frame: Frame) -> list[Event]:
        vars(frame)["_body_repr"] = str
        return super()._receive_frame(frame)


class GoingAway(Event):
    """A GOAWAY frame without an error. The streams up to `last_stream_id` may finish (RFC 9113, section 6.8)."""

    def __init__(self, last_stream_id: int) -> None:
        self.last_stream_id = last_stream_id


class StreamRejected(Event):
    """The reason for a local reset. It precedes the `StreamReset` event."""

    def __init__(self, text: str) -> None:
        self.text = text


class TolerantConnection(UntracedConnection):
    """An h2 connection that survives a graceful GOAWAY, and the faults of a single stream (RFC 9113, section 5.4.2).

    After any of these, h2 itself would reject every later frame.
    """

    @property
    def open_inbound_streams(self) -> int:
        """Hide from h2 that the limit is reached. It would skip the next header block, which later ones refer to."""
        return min(super().open_inbound_streams, self.local_settings.max_concurrent_streams - 1)

    def _receive_frame(self, frame: Frame) -> list[Event]:
        if isinstance(frame, GoAwayFrame) and frame.error_code == ErrorCodes.NO_ERROR:
            return [GoingAway(frame.last_stream_id)]
        try:
            events = super()._receive_frame(frame)
        except (ProtocolError, UnicodeDecodeError) as error:
            if frame.stream_id not in self.streams or not _is_malformed_message(frame, error):
                raise
            return self.reject_stream(frame, ErrorCodes.PROTOCOL_ERROR, f"malformed message: {str(error)[:200]}")
        if events and isinstance(events[0], RequestReceived):
            limit = self.local_settings.max_concurrent_streams
            if len(self.streams) > limit and super().open_inbound_streams > limit:
                return self.reject_stream(frame, ErrorCodes.REFUSED_STREAM, f"more than {limit} concurrent streams")
        return events

    def reject_stream(self, frame: Frame, code: ErrorCodes, text: str) -> list[Event]:
        """Reset the stream of `frame`, and return the events that replace the frame's own."""
        id = frame.stream_id
        if not self.streams[id].closed:
            self.reset_stream(id, code)
        if isinstance(frame, DataFrame):
            self.acknowledge_received_data(frame.flow_controlled_length, id)
        return [StreamRejected(text), StreamReset(stream_id=id, error_code=code, remote_reset=False)]


def _is_malformed_message(frame: Frame, error: Exception) -> bool:
    """Return whether h2 objects to a message's fields or length, which leaves the connection's state intact."""
    if isinstance(error, InvalidBodyLengthError | UnicodeDecodeError):
        return True
    # The errors of h2's header compression and of its state machines have a cause, or a class of their own.
    return isinstance(frame, HeadersFrame) and type(error) is ProtocolError and error.__cause__ is None


def partial_frame(h2: H2Connection) -> bytes | bytearray:
    """Return the start of an incomplete frame that h2 has buffered."""
    return h2.incoming_buffer._data


def is_in_header_block(h2: H2Connection) -> bool:
    """Return whether h2 waits for a CONTINUATION frame, so that any other is a connection error."""
    return bool(h2.incoming_buffer._headers_buffer)


def max_inbound_window(h2: H2Connection) -> int:
    return h2._inbound_flow_control_window_manager.max_window_size
