"""Reads the whole stored log slowly, again and again, to find damage while other members still have good copies.

Entries that nobody reads may rot for months. When a second member needs one, it is too late. A piece of SCRUB_ENTRIES
is read in a thread every SCRUB_SECONDS: the 10,000 retained entries take 40 s, at a hundredth of a percent of a
processor. Large entries take longer, because a piece has at most SCRUB_BYTES. The core fetches good copies of damaged
entries from other members (`graft.raft.repair`).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import trio

from graft.errors import StoreCorrupt
from graft.interfaces import Store

SCRUB_ENTRIES: Final = 512
SCRUB_BYTES: Final = 4 << 20
SCRUB_SECONDS: Final = 2.0


class Scrub:
    """`report` is called on the Trio thread with the index of each damaged entry; again in each round while it lasts.

    `is_idle()`: no other member could send a good copy, so nothing is read.
    """

    def __init__(self, store: Store, report: Callable[[int], None], is_idle: Callable[[], bool]) -> None:
        self._store, self._report, self._is_idle = store, report, is_idle
        self._next = 0

    async def run(self) -> None:
        """Run until cancelled. Raises what the store raises: damage to more than an entry stops the member."""
        while True:
            await trio.sleep(SCRUB_SECONDS)
            if not self._is_idle():
                await self._step()

    async def _step(self) -> None:
        """Read the next piece. After the end of the log, start again at its beginning."""
        bounds = self._store.bounds()
        if not bounds.first <= self._next <= bounds.last:
            self._next = bounds.first
        last, damaged = await trio.to_thread.run_sync(self._read, self._next)
        for index in damaged:
            self._report(index)
        self._next = last + 1

    def _read(self, first: int) -> tuple[int, list[int]]:
        """The last index of the piece that begins at `first`, and those of its damaged entries."""
        last = first + SCRUB_ENTRIES - 1
        try:
            entries = self._store.entries(first, last, SCRUB_BYTES)
        except StoreCorrupt:
            return last, self._store.damaged(first, last)
        return entries[-1].index if entries else last, []
