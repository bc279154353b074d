"""Background maintenance of the run index by the owner of the data directory.

Runs are indexed shortly after they finish. Any missed because of a crash or a snapshot are recovered from the state,
and runs that predate the index are backfilled in batches, newest first.
"""

from __future__ import annotations

import shutil
from collections.abc import Iterable, Sequence
from contextlib import suppress
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Final

import trio
from attrs import evolve

from graft.engine.driver.host import Host
from graft.engine.driver.observer import MemberObserver
from graft.service.queries.candidates import FULL_SCAN, add_unindexed, index_entry, unindexed_runs
from graft.service.queries.run_index import DIRECTORY, CandidatePage, Coverage, IndexedRun, IndexFailed, RunIndex
from graft.statuses import FINAL

MIN_RUNS: Final = 10_000  # no index until this many runs have started; a scan is fast enough
POLL_SECONDS: Final = 1.0
RETRY_SECONDS: Final = 60.0  # after a write failure
FLUSH_SECONDS: Final = 2.0  # timeout for the final flush
BATCH: Final = 1000  # runs per transaction
CHECKPOINT_INTERVAL: Final = 50  # runs between checkpoints


class Indexer(MemberObserver):
    """A member's index writer. It does nothing without a data `directory`."""

    def __init__(self, host: Host, directory: Path | None = None) -> None:
        self._host, self.directory = host, directory
        self._index: RunIndex | None = None
        self._covered: Coverage | None = None  # None until caught up
        self._finished, self._writing = set[int](), set[int]()  # runs to index; runs being written
        self._observed_from = host.driver.applied  # every run that finishes after this index is observed
        host.observers.append(self)

    @property
    def is_complete(self) -> bool:
        """True if all finished runs are indexed."""
        return self._covered is not None and self._covered.floor <= 1 and not (self._finished or self._writing)

    @property
    def _is_needed(self) -> bool:
        return self.directory is not None and self._host.engine.state.meta.next_run > MIN_RUNS

    def run_finished(self, number: int) -> None:
        if self._is_needed:  # a new index gets the earlier runs from the state
            self._finished.add(number)

    def state_replaced(self) -> None:
        self._covered, self._observed_from = None, self._host.driver.applied

    # Queries

    async def lookup(self, terms: Iterable[str], below: int | None) -> CandidatePage:
        """Implement `CandidateSource.lookup`."""
        state, index, covered = self._host.engine.state, self._index, self._covered
        upper = state.meta.next_run if below is None else below
        if index is None or covered is None or upper <= covered.floor:
            return FULL_SCAN
        extra = self._finished | self._writing  # must precede the lookup
        try:
            page = await trio.to_thread.run_sync(index.lookup, list(terms), upper, covered.floor)
        except IndexFailed:
            return FULL_SCAN
        return FULL_SCAN if self._covered is None else add_unindexed(page, upper, extra)

    # Writing

    async def run(self) -> None:
        """Keep the index up to date until cancelled."""
        try:
            while True:
                started_at, is_behind = trio.current_time(), False
                if self.directory is not None and self._is_needed:
                    is_behind = await self._update(self.directory)
                await trio.sleep((trio.current_time() - started_at) / 4 if is_behind else POLL_SECONDS)
        finally:
            with trio.move_on_after(FLUSH_SECONDS, shield=True), suppress(IndexFailed):
                await self._write_finished()
            if self._index is not None:
                self._index.close()

    async def _update(self, directory: Path) -> bool:
        """Perform one update and return whether work remains."""
        try:
            if self._index is None:
                self._index = await trio.to_thread.run_sync(partial(RunIndex, directory, create=True))
            if self._covered is None:
                await self._catch_up(self._index)
            await self._write_finished()
            return await self._backfill()
        except IndexFailed:  # corrupt or out of space: rebuild later
            if self._index is not None:
                self._index.close()
            self._index = self._covered = None
            await trio.to_thread.run_sync(partial(shutil.rmtree, directory / DIRECTORY, ignore_errors=True))
            await trio.sleep(RETRY_SECONDS)
            return True

    async def _catch_up(self, index: RunIndex) -> None:
        host, observed_from = self._host, self._observed_from
        covered = await trio.to_thread.run_sync(index.coverage)
        if covered is None:
            next_run = host.engine.state.meta.next_run
            self._covered = Coverage(-1, next_run, next_run)
            return
        missing = await unindexed_runs(host.view, index, covered, observed_from, trio.lowlevel.checkpoint)
        self._finished |= missing
        if observed_from == self._observed_from:  # otherwise a snapshot arrived, so catch up again
            self._covered = covered

    async def _write_finished(self) -> None:
        """Index the newly finished runs, then advance the coverage."""
        host, index, covered = self._host, self._index, self._covered
        if index is None or covered is None or (host.driver.applied == covered.applied and not self._finished):
            return
        started = range(covered.next_run, host.engine.state.meta.next_run)
        covered = evolve(covered, applied=host.driver.applied, next_run=host.engine.state.meta.next_run)
        self._writing |= self._finished
        self._finished = set()
        numbers = sorted(self._writing.union(started))
        for offset in range(0, len(numbers), BATCH):
            await self._write(index, numbers[offset : offset + BATCH])
        await self._write(index, (), covered)
        self._writing = set()
        if self._covered is not None:  # otherwise a snapshot arrived
            self._covered = covered

    async def _backfill(self) -> bool:
        """Index a batch of runs that predate the index, and return whether more remain."""
        host, index, covered = self._host, self._index, self._covered
        if index is None or covered is None or covered.floor <= 1:
            return False
        heads = list(islice(host.view.heads(covered.floor), BATCH))
        covered = evolve(covered, floor=heads[-1].no if len(heads) == BATCH else 1)
        await self._write(index, [head.no for head in heads], covered)
        if self._covered is not None:  # as above
            self._covered = covered
        return covered.floor > 1

    async def _write(self, index: RunIndex, numbers: Sequence[int], covered: Coverage | None = None) -> None:
        """Record the current state of some runs in one transaction, optionally with a new coverage."""
        view = self._host.view
        entries: list[IndexedRun] = []
        removed: list[int] = []
        unfinished: list[int] = []
        for count, number in enumerate(numbers, 1):
            run = view.run(number)
            if run is None:
                removed.append(number)
            elif run.status in FINAL:
                entries.append(index_entry(view, run))
            else:
                unfinished.append(number)
            if count % CHECKPOINT_INTERVAL == 0:
                await trio.lowlevel.checkpoint()
        await trio.to_thread.run_sync(index.write, entries, removed, covered, unfinished)
