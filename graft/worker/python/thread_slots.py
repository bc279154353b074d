"""The concurrency limit for synchronous functions."""

from __future__ import annotations

import trio


class ThreadSlot:
    """One function's thread slot, usable as the limiter for `trio.to_thread.run_sync`.

    It is released one event loop iteration late, so that the function's result can trigger `Worker.limit_slots` before
    the next function starts.
    """

    def __init__(self, slots: trio.CapacityLimiter) -> None:
        self._slots = slots
        self._run_soon = trio.lowlevel.current_trio_token().run_sync_soon
        self._acquired = False

    async def acquire_on_behalf_of(self, _: object) -> None:
        if not self._acquired:
            await self._slots.acquire_on_behalf_of(self)
            self._acquired = True

    def release_on_behalf_of(self, _: object) -> None:
        self._run_soon(self.free)

    def free(self) -> None:
        """Release the slot, even if its abandoned thread is still running."""
        if self._acquired:
            self._acquired = False
            self._slots.release_on_behalf_of(self)
