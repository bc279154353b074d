"""Expiry of event receipts, which bounds the space that deduplication uses."""

from __future__ import annotations

from collections.abc import Container
from typing import Final

import trio

from graft.engine.trigger_commands import UpdateReceipts
from graft.engine.triggers import read_receipt
from graft.engine_driver.host import Host

DAY_MS: Final = 86_400_000
LIFETIME_MS: Final = 31 * DAY_MS  # the documented 30 days, plus the day between renewals
EXPIRY_INTERVAL_SECONDS: Final = 3600.0
BATCH_SIZE: Final = 500


async def expire_receipts(
    host: Host, prefix: bytes, *, renew: Container[bytes] = (), skip: tuple[bytes, ...] = ()
) -> None:
    """Delete the old receipts under a key prefix, except those to `renew` and those under a prefix in `skip`."""
    now, due = host.stamp()["wall"], {True: list[bytes](), False: list[bytes]()}
    for number, (key, data) in enumerate(host.view.pages("keys", prefix, prefix + b"\xff" * 32)):
        if number % BATCH_SIZE == 0:
            await trio.lowlevel.checkpoint()
        written_at, _ = read_receipt(data)
        if now - written_at > (DAY_MS if key in renew else LIFETIME_MS) and not key.startswith(skip):
            due[key in renew].append(key)
    for is_renewal, keys in due.items():
        for start in range(0, len(keys), BATCH_SIZE):
            await host.propose(UpdateReceipts(tuple(keys[start : start + BATCH_SIZE]), is_renewal, **host.stamp()))
