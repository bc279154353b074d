"""The transport's only access to private names of grpclib and h2.

Review this module when upgrading either library. tests/transport/test_grpclib_adapter.py checks that these names
still exist and that no other module uses any.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from google.protobuf import descriptor_pool
from grpclib.config import Configuration
from grpclib.const import Handler
from grpclib.reflection.service import ServerReflection
from h2.connection import H2Connection
from h2.errors import ErrorCodes
from h2.events import Event
from hyperframe.frame import Frame, GoAwayFrame

from graft.transport.limits import Limits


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


class ClientConnection(UntracedConnection):
    """A client's h2 connection. It hides a graceful GOAWAY from h2, which would reject every later frame."""

    def _receive_frame(self, frame: Frame) -> list[Event]:
        if isinstance(frame, GoAwayFrame) and frame.error_code == ErrorCodes.NO_ERROR:
            return [GoingAway(frame.last_stream_id)]
        return super()._receive_frame(frame)


def make_configuration(limits: Limits, *, client_side: bool) -> Configuration:
    config = Configuration(
        _keepalive_time=None,  # it needs asyncio, so `GraftProtocol` sends the pings
        http2_connection_window_size=limits.connection_window_bytes,
        http2_stream_window_size=limits.stream_window_bytes,
    )
    return config.__for_client__() if client_side else config.__for_server__()


def partial_frame(h2: H2Connection) -> bytes | bytearray:
    """Return the start of an incomplete frame that h2 has buffered."""
    return h2.incoming_buffer._data


def max_inbound_window(h2: H2Connection) -> int:
    return h2._inbound_flow_control_window_manager.max_window_size


class _DescriptorPool:
    """The default descriptor pool, with symbol lookup extended to methods."""

    def __getattr__(self, name: str) -> Any:
        return getattr(descriptor_pool.Default(), name)

    def FindFileContainingSymbol(self, symbol: str) -> Any:
        try:
            return descriptor_pool.Default().FindFileContainingSymbol(symbol)
        except KeyError:
            return self.FindMethodByName(symbol).containing_service.file


def reflection_handlers(service_names: Sequence[str]) -> dict[str, Handler]:
    """Return the handlers for both versions of gRPC server reflection, by path."""
    handlers: dict[str, Handler] = {}
    services: list[Any] = ServerReflection.extend([], pool=_DescriptorPool())
    for service in services:
        service._service_names = service_names
        handlers.update(service.__mapping__())
    return handlers
