"""Candidate runs for a search: the index's matches plus every finished run that it does not cover.

A search adds the unfinished ones (`graft.service.queries.unfinished`). Results are therefore the same whether the
index is current, stale or missing.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from contextlib import ExitStack, closing
from itertools import islice
from pathlib import Path
from typing import Final, Protocol

from attrs import evolve

from graft.engine.driver.state.view import StateView
from graft.engine.records import Run
from graft.interfaces import Reader
from graft.service.queries.run_index import DIRECTORY, CandidatePage, Coverage, IndexedRun, IndexFailed, RunIndex
from graft.service.queries.search import index_terms
from graft.statuses import FINAL

FULL_SCAN: Final = CandidatePage(0)
CHECKPOINT_INTERVAL: Final = 2000  # run headers between checkpoints
Checkpoint = Callable[[], Awaitable[None]]


class CandidateSource(Protocol):
    """A source of runs that may match a search."""

    async def lookup(self, terms: Iterable[str], below: int | None) -> CandidatePage:
        """Return a page of finished runs numbered under `below` that may contain all `terms`."""
        ...


def index_entry(view: StateView, run: Run) -> IndexedRun:
    return IndexedRun(run.no, run.generation, " ".join(index_terms(view, run)))


async def unindexed_runs(
    view: StateView, index: RunIndex, covered: Coverage, applied: int, checkpoint: Checkpoint
) -> set[int]:
    """Return the runs whose entries are missing or stale at log index `applied`, or that it wrongly lists as live."""
    stale = set(range(covered.next_run, view.meta().next_run))
    if covered.applied < applied:
        known = index.reopened()
        below = covered.next_run
        while heads := list(islice(view.heads(below), CHECKPOINT_INTERVAL)):
            unfinished = {head.no for head in heads if head.status not in FINAL}
            stale |= index.live(heads[-1].no, below) - unfinished
            stale.update(head.no for head in heads if head.generation != known.get(head.no, 1))
            below = heads[-1].no
            await checkpoint()
    return stale


def merge_pages(one: CandidatePage, other: CandidatePage) -> CandidatePage:
    """Return the candidates of two pages with the same upper end, as far down as both reach."""
    low = max(one.low, other.low)
    if one.numbers is None or other.numbers is None:
        return CandidatePage(low)
    return CandidatePage(low, sorted({no for no in (*one.numbers, *other.numbers) if no >= low}, reverse=True))


def add_unindexed(page: CandidatePage, below: int, unindexed: Iterable[int]) -> CandidatePage:
    """Merge unindexed runs into a page of candidates."""
    added = {number for number in unindexed if page.low <= number < below}
    return evolve(page, numbers=sorted(added.union(page.numbers or ()), reverse=True))


class StoredIndex:
    """The index of a data directory that another process may own. Its coroutines never suspend."""

    def __init__(self, data: Path, view: StateView, store: Reader, *, is_replayed: bool) -> None:
        """Set `is_replayed` if `view` reflects the whole log rather than only the stored state."""
        self._data, self._view, self._store, self._is_replayed = data, view, store, is_replayed
        self._index: RunIndex | None = None
        self._floor, self._end, self._unindexed = 0, 0, set[int]()

    async def lookup(self, terms: Iterable[str], below: int | None) -> CandidatePage:
        try:
            if self._index is None:
                await self._open()
            assert self._index is not None
            upper = self._end if below is None else below
            if upper <= self._floor:
                return FULL_SCAN
            return add_unindexed(self._index.lookup(terms, upper, self._floor), upper, self._unindexed)
        except IndexFailed:
            return FULL_SCAN

    async def _open(self) -> None:
        if not (self._data / DIRECTORY).is_dir():
            raise IndexFailed("the index does not exist")
        with ExitStack() as stack:
            index = stack.enter_context(closing(RunIndex(self._data)))
            covered = index.coverage()
            if covered is None:
                raise IndexFailed("the index is empty")
            bounds = self._store.bounds()
            applied = bounds.last if self._is_replayed else bounds.applied
            # The owner may finish these during the search, before it has indexed them.
            self._unindexed = set(self._view.resident_runs())
            self._unindexed |= await unindexed_runs(self._view, index, covered, applied, _no_checkpoint)
            self._floor, self._end, self._index = covered.floor, self._view.meta().next_run, index
            stack.pop_all()

    def close(self) -> None:
        if self._index is not None:
            self._index.close()


async def _no_checkpoint() -> None:
    """Do nothing, since there is no event loop to yield to."""
