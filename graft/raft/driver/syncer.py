"""The tasks that write each lane's batches, and their choice between committing inline and on the storage thread.

A round trip to the storage thread costs the Trio thread about 0.2 ms, as much as a sync on a good disk, so commits run
inline while the disk is fast. A sudden slow sync then blocks the member once, as every write does in etcd. Subsequent
commits use the storage thread, so that elections and leases are not delayed.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable
from typing import Final

import outcome
import trio

from graft.errors import StorageError
from graft.interfaces import Clock, Store, WriteBatch
from graft.raft.driver.lanes import Transaction, WriteLane

MAX_BLOCK_SECONDS: Final = 0.01
FAST_SECONDS: Final = 0.001  # a faster sync is not worth two thread switches
SLOW_SECONDS: Final = 0.02  # a slower sync indicates a slow disk rather than a busy CPU
MAX_SAMPLES: Final = 16
MIN_SAMPLES: Final = 4  # low, because a short run has few writes

DISK_FULL_RETRY_SECONDS: Final = 1.0  # retry interval while the disk is full


class Syncer:
    """A committer of one write batch at a time. With `background`, it always uses the storage thread."""

    def __init__(self, store: Store, clock: Clock, *, background: bool = False) -> None:
        self._store, self._clock, self._background = store, clock, background
        self._durations: deque[float] = deque(maxlen=MAX_SAMPLES)
        self.last_seconds: float | None = None  # It is None if the latest commit had nothing to sync.

    @property
    def is_steady(self) -> bool:
        """True if no recent sync was slow."""
        return not self._background and len(self._durations) >= MIN_SAMPLES and max(self._durations) <= SLOW_SECONDS

    @property
    def is_fast(self) -> bool:
        """True if, in addition, over a quarter were fast. The rest may include CPU waits, which a thread worsens."""
        return self.is_steady and sorted(self._durations)[len(self._durations) // 4] <= FAST_SECONDS

    async def commit(self, batch: WriteBatch) -> None:
        """Commit a batch and wait until it is durable. Cancellation is deferred until the sync completes."""
        if self.is_fast:
            self.commit_inline(batch)
            await trio.lowlevel.cancel_shielded_checkpoint()
        else:
            await _Commit(self, batch).run()

    def commit_inline(self, batch: WriteBatch) -> None:
        """Commit a batch, blocking the current thread."""
        self.sync(batch, lambda: None)

    def sync(self, batch: WriteBatch, staged: Callable[[], None]) -> None:
        """Commit a batch from any thread, and record the sync time, measured from the `staged` callback."""
        started: list[float] = []

        def on_staged() -> None:
            started.append(self._clock.monotonic())
            staged()

        self._store.commit(batch, on_staged)
        self.last_seconds = None
        if started:
            self.last_seconds = self._clock.monotonic() - started[0]
            self._durations.append(self.last_seconds)


class _Commit:
    """A commit on the storage thread.

    The Trio thread deliberately blocks until the records are staged: LMDB releases the GIL for each record, and would
    wait up to a switch interval (5 ms) to get it back. In case the storage thread is starved of CPU, other tasks still
    run every MAX_BLOCK_SECONDS, so that heartbeats go out.

    A lock and manual rescheduling save 30 µs per proposal over two events and a shielded scope.
    """

    def __init__(self, syncer: Syncer, batch: WriteBatch) -> None:
        self._syncer, self._batch = syncer, batch
        self._task, self._token = trio.lowlevel.current_task(), trio.lowlevel.current_trio_token()
        self._staged = threading.Lock()
        self._staged.acquire()
        self._result: outcome.Outcome[None] | None = None
        self._is_waiting = False

    async def run(self) -> None:
        trio.lowlevel.start_thread_soon(self._commit, self._deliver)
        while not self._staged.acquire(timeout=MAX_BLOCK_SECONDS):
            await trio.lowlevel.cancel_shielded_checkpoint()
        if self._result is None:
            self._is_waiting = True
            await trio.lowlevel.wait_task_rescheduled(lambda _: trio.lowlevel.Abort.FAILED)
        assert self._result is not None
        self._result.unwrap()

    # On the storage thread

    def _commit(self) -> None:
        try:
            self._syncer.sync(self._batch, self._unblock)
        finally:
            self._unblock()

    def _unblock(self) -> None:
        """Unblock the Trio thread. Idempotent."""
        if self._staged.locked():
            self._staged.release()

    def _deliver(self, result: outcome.Outcome[None]) -> None:
        self._token.run_sync_soon(self._complete, result)

    # On the Trio thread

    def _complete(self, result: outcome.Outcome[None]) -> None:
        self._result = result
        if self._is_waiting:
            trio.lowlevel.reschedule(self._task)


class Writer:
    """A lane's writer. `synced` is called on the Trio thread after each batch, and must finish it in the lane."""

    def __init__(self, lane: WriteLane, syncer: Syncer, synced: Callable[[Transaction], None]) -> None:
        self._lane, self._syncer, self._synced = lane, syncer, synced
        self._wake = trio.Event()

    @property
    def sync_seconds(self) -> float | None:
        """The time that the latest batch took to sync, if it did."""
        return self._syncer.last_seconds

    def wake(self) -> None:
        """Wake the writer if a batch is ready."""
        if self._lane.is_due:
            self._wake.set()

    async def run(self) -> None:
        """Run until cancelled. Fatal storage errors propagate."""
        while True:
            while not self._lane.is_due:
                self._wake = trio.Event()
                await self._wake.wait()
            await self.write()

    async def write(self) -> None:
        """Write the next batch, if any."""
        transaction = self._lane.begin()
        if transaction is None:
            await trio.lowlevel.checkpoint()
            return
        try:
            await self._syncer.commit(transaction.batch)
        except StorageError as error:
            self._lane.fail(error)
            await trio.sleep(0 if self._lane.full is None else DISK_FULL_RETRY_SECONDS)
        else:
            self._synced(transaction)

    def write_inline(self, *, is_idle: bool = False) -> bool:
        """Write a batch on this thread if the disk is fast enough, and return whether one was written.

        If the thread `is_idle`, any disk without recent slow syncs is fast enough.
        """
        is_quick = self._syncer.is_steady if is_idle else self._syncer.is_fast
        if not (self._lane.is_free and is_quick) or (transaction := self._lane.begin()) is None:
            return False
        try:
            self._syncer.commit_inline(transaction.batch)
        except StorageError as error:
            self._lane.fail(error)
            return False
        self._synced(transaction)
        return True
