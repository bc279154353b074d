"""The record that makes a request idempotent. See `graft.web.idempotency`."""

from __future__ import annotations

from typing import Final

from attrs import frozen

MAX_RESPONSE_BYTES: Final = 16 << 10


@frozen
class Receipt:
    """The state of an idempotency key.

    Attributes:
        fingerprint: A hash of the request.
        request_id: A unique id, chosen by the attempt that claimed the key.
        response: The encoded response, or empty while the outcome is unknown.
    """

    fingerprint: str
    request_id: str
    response: bytes = b""
