"""Pacing of expiry, so that many runs which expire together do not starve other work.

As with starts (`graft.service.start_pacer`), a batch is followed by a rest that is longer than the batch took. That
time includes the sweeping of its rows, which is most of the cost. Unlike a start, a removal has no caller who would
slow down, so new runs cut the rest short: otherwise a busy store could fill faster than it is emptied.
"""

from __future__ import annotations

import math
from collections.abc import Collection
from typing import Final

import trio

from graft.engine.driver.host import Host
from graft.service.start_pacer import MAX_REST_SECONDS, SHARE

POLL_SECONDS: Final = 0.01
REMOVALS_PER_START: Final = 2  # up to this rate, removals need no rest


class RemovalPacer:
    """The rest that the leader owes to other work after its latest batch of removals."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self._rested_at = -math.inf
        self._rested_at_run = 0.0  # the `Meta.next_run` that also ends the rest
        self._batch_started_at = 0.0
        self._batch_started_at_run = 0

    async def wait_rested(self) -> None:
        """Wait until the next batch may start. Choose its runs only afterwards."""
        while trio.current_time() < self._rested_at:
            if self._host.engine.state.meta.next_run >= self._rested_at_run:
                break
            await trio.sleep_until(min(self._rested_at, trio.current_time() + POLL_SECONDS))
        self._batch_started_at = trio.current_time()
        self._batch_started_at_run = self._host.engine.state.meta.next_run

    async def finish_batch(self, removed: Collection[int]) -> None:
        """Wait until the runs that a batch has removed are swept, and start the rest."""
        while not self._host.engine.state.removed.isdisjoint(removed):  # noqa: ASYNC110 - the sweeper may never be idle
            await trio.sleep(POLL_SECONDS)
        now = trio.current_time()
        self._rested_at = min(self._batch_started_at + (now - self._batch_started_at) / SHARE, now + MAX_REST_SECONDS)
        self._rested_at_run = self._batch_started_at_run + len(removed) / REMOVALS_PER_START
