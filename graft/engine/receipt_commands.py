"""The command that `graft.engine.receipts` applies."""

from __future__ import annotations

from graft.engine.command_base import Command


class SaveReceipt(Command):
    """Claim an idempotency key, complete the claim with a `response`, or `release` it. Idempotent."""

    tag = 90
    key: str
    fingerprint: str
    request_id: str
    response: bytes = b""
    release: bool = False
