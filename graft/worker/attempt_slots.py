"""How many attempts may begin, and how many of them may run a program: see `Worker.limit_slots`."""

from __future__ import annotations

import trio


class AttemptSlots:
    """Entered by an attempt for as long as it needs one. While one is free nobody waits, not even for a turn.

    Those that waited begin in their order, a turn of the loop apart: what one returns at once is counted, and may
    change the limit, before the next one begins. No limit is higher than `most`.
    """

    def __init__(self, most: float) -> None:
        self._limit = self._most = most
        self._running = 0
        self._line = trio.StrictFIFOLock()  # held by the one that is next
        self._next = trio.lowlevel.ParkingLot()

    def limit(self, count: float) -> None:
        self._limit = min(count, self._most)
        self._wake_next()

    async def __aenter__(self) -> None:
        if self._running >= self._limit or self._line.locked():
            async with self._line:
                while self._running >= self._limit:
                    await self._next.park()
        self._running += 1

    async def __aexit__(self, *_: object) -> None:
        self._running -= 1
        self._wake_next()

    def _wake_next(self) -> None:
        if self._line.locked():
            self._next.unpark()
