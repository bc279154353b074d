"""Concurrent reads of a data directory from an event loop, while its owners come and go."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager, suppress
from pathlib import Path
from typing import Final

import trio

from graft.api.deployments import DeploymentView, WorkerView
from graft.api.inspection import LogSlice
from graft.api.runs import StepProgress
from graft.engine import Engine
from graft.errors import GraftError
from graft.namespaces import DEFAULT_NAMESPACE
from graft.platform.wall_clock import now_ms
from graft.raft.driver.overlay import Overlay
from graft.service.queries.history import RunReader, history_of, replay_unapplied, share_caches
from graft.storage.lock import LOCK, read_lock_owner
from graft.storage.reader import DiskReader, open_reader
from graft.use_cases.connections.data_directory import require_data_directory
from graft.use_cases.connections.stored_runs import (
    POLL_SECONDS,
    StoredRuns,
    open_owner,
    query_deliveries,
    query_progress,
    query_workers,
)

FLUSH_TIMEOUT_SECONDS: Final = 10.0
FLUSH_POLL_SECONDS: Final = 0.01


class SharedReads:
    """A source of readers. They share one store, which a process cannot open twice, and the last one closes it.

    An owner flushes its state four times per second, so the writes of other processes appear that much later.
    """

    def __init__(self, data: str, namespace: str = DEFAULT_NAMESPACE) -> None:
        self._data, self._namespace = data, namespace
        self._store: DiskReader | None = None
        self._readers = 0
        self._writes_started = self._writes_finished = self._writes_flushed = 0
        self._replay: tuple[Engine, Overlay] | None = None
        self._replay_key: object = None
        # The reader whose caches the others share, and the state of the directory for which those are valid.
        self._first_reader: RunReader | None = None
        self._cache_key: object = None

    @contextmanager
    def writing(self) -> Iterator[None]:
        """Wrap requests to the owner, so that readers see each write from the moment it is acknowledged."""
        self._writes_started += 1
        try:
            yield
        finally:
            self._writes_finished += 1

    @asynccontextmanager
    async def open(self, *, is_fresh: bool = False) -> AsyncIterator[StoredRuns]:
        """Open a reader. Raises UsageError or StorageError if the directory is gone or unreadable.

        With `is_fresh`, it also reflects the acknowledged writes of other processes.
        """
        with self._shared_store() as store:
            if is_fresh or self._writes_flushed < self._writes_started:
                await self._wait_for_flush(store)
            with history_of(Path(self._data), store, self._current_replay(store)) as history:
                history.expired_by, history.checkpoint = now_ms(), trio.lowlevel.checkpoint
                self._share_caches(history, store)
                yield _CooperativeRuns(self._data, history, namespace=self._namespace)

    def _share_caches(self, history: RunReader, store: DiskReader) -> None:
        """Keep caches between requests for as long as one owner only adds to the state, or nothing changes it."""
        key = store.owner if store.is_held() else self._replay_key
        if self._first_reader is not None and key == self._cache_key:
            share_caches(self._first_reader, history)
        else:
            self._first_reader = history
            self._cache_key = key

    async def _wait_for_flush(self, store: DiskReader) -> None:
        finished = self._writes_finished
        with trio.move_on_after(FLUSH_TIMEOUT_SECONDS), suppress(GraftError):  # without an owner, the log is replayed
            async with open_owner(Path(self._data)) as owner:
                index = (await owner.status()).applied
            while store.applied() < index:  # noqa: ASYNC110 - another process writes it
                await trio.sleep(FLUSH_POLL_SECONDS)
        self._writes_flushed = finished

    @contextmanager
    def _shared_store(self) -> Iterator[DiskReader]:
        store = self._store = self._store or open_reader(require_data_directory(self._data))
        self._readers += 1
        try:
            yield store
        finally:
            self._readers -= 1
            if not self._readers:
                self._store = None
                store.close()

    def _current_replay(self, store: DiskReader) -> tuple[Engine, Overlay] | None:
        """Return what a crashed owner left unapplied. This reads the whole log, so it is done once per owner."""
        store.owner = read_lock_owner(Path(self._data, LOCK))
        key = store.owner, store.is_held(), store.applied()
        if key != self._replay_key:
            self._replay, self._replay_key = replay_unapplied(store), key
        return self._replay


class _CooperativeRuns(StoredRuns):
    """A reader that lets other tasks run while it waits or searches."""

    async def progress(self, run_id: str) -> Sequence[StepProgress]:
        return await query_progress(Path(self._data), self._stored(run_id)) if self._is_active(run_id) else ()

    async def workers(self) -> Sequence[WorkerView]:
        return await query_workers(self._data, self.namespace)

    async def deployment(self, name: str, version: int = 0) -> DeploymentView:
        return await query_deliveries(self._data, self.namespace, await super().deployment(name, version))

    async def _run_blocking(self, read: Callable[[], LogSlice]) -> LogSlice:
        return await trio.to_thread.run_sync(read)

    async def _sleep(self) -> None:
        await trio.sleep(POLL_SECONDS)
