"""Pacing of starts, so that a burst of them does not starve the work that drains it.

Starts and results compete for one thread and one log. Results are limited by the workers' slots, but starts are not.
While a backlog is draining, starts therefore pass in rounds, and after each round the member is left to the backlog for
longer than the round took. A fixed rate was rejected because it would suit only one machine and one size of params.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Final

import trio

from graft.engine.driver.host import Host

ROUND_SIZE: Final = 64
SHARE: Final = 1 / 4
"""The part of the time in which starts pass. It is below a half, since they are decoded and stored outside a round."""

MAX_REST_SECONDS: Final = 1.0  # a round may have been slow only because of an election
MAX_WAIT_SECONDS: Final = 4.0  # well within a client's deadline, so that pacing fails no start
MIN_BACKLOG: Final = 64  # queued runs
STALL_SECONDS: Final = 1.0  # without a finished task, after which a backlog does not count as draining


def is_draining(host: Host) -> bool:
    """Return whether there is a backlog, and tasks are finishing."""
    if host.environment.clock.monotonic() - host.task_ended_at > STALL_SECONDS:
        return False
    return sum(counts.queued for counts in host.engine.state.run_counts.values()) >= MIN_BACKLOG


class _Round:
    """A group of consecutive starts, and the time for which they have kept the member busy."""

    def __init__(self) -> None:
        self.joined = 0
        self._left = 0
        self._active = 0
        self._busy_seconds = 0.0
        self._opened_at: float | None = None
        self._changed_at = 0.0
        self._ended = trio.Event()

    def add_active(self, count: int) -> None:
        now = trio.current_time()
        if self._opened_at is None:
            self._opened_at = now
        # A lone start mostly waits for the disk, which takes nothing from the backlog.
        if self._active > 1:
            self._busy_seconds += now - self._changed_at
        self._active += count
        self._changed_at = now

    def leave(self) -> None:
        self._left += 1
        if self._left == ROUND_SIZE:
            self._ended.set()

    async def wait_rested(self) -> None:
        """Wait until the round has ended, and has had no more than its share of the time since it opened."""
        await self._ended.wait()
        if self._opened_at is not None:
            rested_at = self._opened_at + self._busy_seconds / SHARE
            await trio.sleep_until(min(rested_at, self._changed_at + MAX_REST_SECONDS))


class StartPacer:
    """A gate for the starts that one member receives. It delays them only while `is_draining()`."""

    def __init__(self, is_draining: Callable[[], bool]) -> None:
        self._is_draining = is_draining
        self._previous: _Round | None = None
        self._current = _Round()

    @asynccontextmanager
    async def admit(self) -> AsyncIterator[None]:
        """Wait for a start's round. The body makes the start durable."""
        if not self._is_draining():
            yield
            return
        if self._current.joined == ROUND_SIZE:
            self._previous = self._current
            self._current = _Round()
        own = self._current
        own.joined += 1
        try:
            if self._previous is not None:
                with trio.move_on_after(MAX_WAIT_SECONDS):
                    await self._previous.wait_rested()
            own.add_active(1)
            try:
                yield
            finally:
                own.add_active(-1)
        finally:
            own.leave()
