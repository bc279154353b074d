"""Waiting for any number of runs with a bounded number of streams.

A watch reports the end of a run at once, but it occupies one of the few thousand calls that a member allows. Only some
waits therefore get one. The others share a poll that lists their runs, which members of all releases support.
Some watches are reserved for the first second of a wait, so that long waits do not slow down a quick run.
"""

from __future__ import annotations

import copy
from collections.abc import Awaitable, Callable, Collection
from contextlib import suppress
from typing import Final

import trio
from attrs import Factory, define

from graft.api.live_runs import live_among
from graft.api.protocol import RunReader
from graft.api.runs import RunOutcome, RunSummary
from graft.errors import UnknownRun
from graft.statuses import FINAL

MAX_WATCHES: Final = 32  # of each kind: lasting and brief
POLL_SECONDS: Final = 1.0
MIN_POLL_SECONDS, MAX_POLL_SECONDS = 0.1, 5.0  # while some waits have no watch
POLL_BACKOFF: Final = 4  # the pause after a poll, relative to its duration


@define(eq=False)
class _Wait:
    run_id: str
    waiting: str | None
    scope: trio.CancelScope = Factory(trio.CancelScope)
    is_watched: bool = False
    outcome: RunSummary | Exception | None = None


class RunMonitor:
    """The waits for the runs of one service. `watch` returns when a run has finished, and polls run in `nursery`.

    `wait_in_batch` is tried before a watch, and needs no stream. It returns None if it gives up.
    """

    def __init__(
        self,
        reader: RunReader,
        watch: Callable[[str], Awaitable[object]],
        nursery: trio.Nursery,
        wait_in_batch: Callable[[str], Awaitable[RunOutcome | None]] | None = None,
    ) -> None:
        self._wait_in_batch = wait_in_batch
        self._reader, self._watch, self._nursery = reader, watch, nursery
        self._lasting, self._brief = trio.Semaphore(MAX_WATCHES), trio.Semaphore(MAX_WATCHES)
        self._waits: dict[_Wait, None] = {}  # in order of arrival
        self._is_polling = False

    async def wait(self, run_id: str, waiting: str | None = None) -> RunSummary | RunOutcome | None:
        """Return the run once its `waiting` differs from the given one.

        Once it has finished or is gone, return its outcome if a batch has reported that, or else None.
        """
        wait = _Wait(run_id, waiting)
        self._waits[wait] = None
        if not self._is_polling:
            self._is_polling = True
            self._nursery.start_soon(self._poll)
        try:
            with wait.scope:
                if waiting is None and self._wait_in_batch is not None:
                    wait.is_watched = True
                    if outcome := await self._wait_in_batch(run_id):
                        return outcome
                    wait.is_watched = False
                if waiting is None and not self._lasting.value and self._brief.value:
                    with trio.move_on_after(POLL_SECONDS):
                        await self._watch_with(self._brief, wait)
                        return None
                await self._watch_with(self._lasting, wait)
        finally:
            del self._waits[wait]
        if isinstance(wait.outcome, Exception):
            raise copy.copy(wait.outcome)  # a shared instance would collect the tracebacks of all waits
        return wait.outcome

    async def _watch_with(self, slots: trio.Semaphore, wait: _Wait) -> None:
        async with slots:
            wait.is_watched = True
            try:
                await self._watch(wait.run_id)
            finally:
                wait.is_watched = False

    async def _poll(self) -> None:
        polled_at, pause = trio.current_time(), MIN_POLL_SECONDS
        while self._waits:
            await trio.sleep(pause)
            if trio.current_time() - polled_at < POLL_SECONDS and all(wait.is_watched for wait in self._waits):
                continue
            waits, polled_at = list(self._waits), trio.current_time()  # a later wait's run may be too new for this poll
            try:
                runs = await self._unfinished({wait.run_id for wait in waits})
            except Exception as error:
                for wait in waits:
                    wait.outcome = error
                    wait.scope.cancel()
                continue
            for wait in waits:
                run = runs.get(wait.run_id)
                if run.waiting != wait.waiting if run else not wait.is_watched:
                    wait.outcome = run
                    wait.scope.cancel()
                elif run is None:
                    wait.is_watched = False  # its watch has until the next poll, since resetting a stream costs more
            pause = min(MAX_POLL_SECONDS, max(MIN_POLL_SECONDS, POLL_BACKOFF * (trio.current_time() - polled_at)))
        self._is_polling = False

    async def _unfinished(self, run_ids: Collection[str]) -> dict[str, RunSummary]:
        runs: list[RunSummary] = []
        if len(run_ids) > MAX_WATCHES:
            runs += await live_among(self._reader, run_ids)
        else:
            for run_id in run_ids:
                with suppress(UnknownRun):
                    runs.append(await self._reader.summary(run_id))
        return {run.run_id: run for run in runs if run.status not in FINAL}
