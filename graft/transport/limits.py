"""Resource limits and timeouts of the transport."""

from __future__ import annotations

from attrs import frozen

from graft.transport.rate_limits import RatePolicy

KIB, MIB = 1024, 1024 * 1024


@frozen
class Limits:
    """Transport limits, per connection unless noted otherwise."""

    # Configurable: see the settings with the same names in `graft.config`.
    connect_timeout_seconds: float = 5.0
    call_timeout_seconds: float = 60.0  # also a client's default
    keepalive_interval_seconds: float = 10.0
    keepalive_timeout_seconds: float = 5.0
    reconnect_min_seconds: float = 0.1
    reconnect_max_seconds: float = 5.0
    breaker_failures: int = 5
    max_message_bytes: int = 16 * MIB
    compression: str = "gzip"
    compress_above_bytes: int = 4 * KIB
    max_connections: int = 1024  # per server
    max_calls: int = 256
    idle_timeout_seconds: float = 300.0
    rates: RatePolicy | None = None  # per server

    max_unready: int = 256  # connections per server that are still handshaking; the oldest is evicted
    max_server_calls: int = 4096  # concurrent calls per server
    max_unsent_bytes: int = 32 * MIB  # the connection is closed beyond this
    max_controls: int = 2000  # control frames (pings, settings, resets) in ten seconds
    request_seconds: float = 30.0  # to receive a complete request
    stall_seconds: float = 60.0  # for the peer to read pending data
    shutdown_seconds: float = 5.0  # grace period for running calls
    stream_window_bytes: int = 1 * MIB
    connection_window_bytes: int = 4 * MIB

    # Between members
    max_queued_messages: int = 1024  # per peer; the oldest is dropped
    max_queued_bytes: int = 32 * MIB
    max_batch_bytes: int = 256 * KIB  # per write; a batch always has at least one message
    max_batch_messages: int = 512
    compress_replication: bool = False  # configurable
    max_compressed_batch_bytes: int = 2 * MIB  # gzip blocks the event loop, so more would delay heartbeats

    def compresses(self, size: int) -> bool:
        """Return whether to compress a message of `size` bytes for a peer that accepts gzip."""
        return self.compression == "gzip" and size >= self.compress_above_bytes
