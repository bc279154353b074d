"""The receipts of requests that had an idempotency key. Old ones are deleted as new ones arrive, without a timer."""

from __future__ import annotations

from typing import Final

from graft.engine.commands import SaveReceipt
from graft.engine.records import StoredReceipt
from graft.engine.state import State

LIFETIME_MS: Final = 24 * 3600 * 1000
MAX_RECEIPTS: Final = 10_000
SWEEP_INTERVAL: Final = 256  # receipts; a sweep sorts all of them


def save(s: State, command: SaveReceipt) -> None:
    """Store a receipt. Only the request that holds a key can complete or release it, and a response is final."""
    receipt = s.receipts.get(command.key)
    if (
        receipt is not None
        and not _is_expired(s, receipt)
        and (receipt.response or receipt.request_id != command.request_id)
    ):
        return
    if command.release:
        if receipt is not None:
            s.delete(receipt)
        return
    if receipt is None:
        if len(s.receipts) % SWEEP_INTERVAL == 0:
            _sweep(s)
        s.add(receipt := StoredReceipt(name=command.key))
    s.edit(receipt)
    receipt.fingerprint, receipt.request_id, receipt.response = (
        command.fingerprint,
        command.request_id,
        command.response,
    )
    receipt.saved_at, receipt.index = s.meta.clock, s.index


def _is_expired(s: State, receipt: StoredReceipt) -> bool:
    return s.meta.clock - receipt.saved_at >= LIFETIME_MS


def _sweep(s: State) -> None:
    for rank, receipt in enumerate(sorted(s.receipts.values(), key=lambda receipt: -receipt.index)):
        if rank >= MAX_RECEIPTS or _is_expired(s, receipt):
            s.delete(receipt)
