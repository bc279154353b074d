"""The limits of an HTTP listener."""

from __future__ import annotations

from typing import Final

from attrs import frozen

MAX_HEAD_BYTES: Final = 32 << 10  # browsers send the cookies of every port on a host


@frozen
class HttpLimits:
    """Bounds on what clients can make a listener hold. The defaults suit probes and scrapers.

    Attributes:
        connections: Further connections wait in the listen backlog.
        body_bytes: The largest request body that reaches the application in full.
        timeout_seconds: The time allowed for each of the TLS handshake, the request head and the request body, and for
            a client to make progress in reading the response.
        keep_alive: If false, a connection serves one request, and `timeout_seconds` bounds its whole life.
    """

    connections: int = 32
    body_bytes: int = 0
    timeout_seconds: float = 10.0
    keep_alive: bool = False
