"""An in-memory `graft.interfaces.Store` with fault injection. It passes the same contract suite as LMDB.

`graft.sim.disk` describes the failure modes.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Self

from graft.errors import StorageError, StoreFull, SyncFailed
from graft.interfaces import LogEntry, WriteBatch
from graft.storage.batches import DEFAULT_QUOTA_BYTES
from graft.storage.memory import MemoryStore


class SimulatedStore(MemoryStore):
    """A store with injectable faults.

    Attributes:
        pending_fault: The failure of the next write: `eio`, `fsync` or "".
        has_failed: True once such a failure has occurred.
        failed_write_persists: True if a write that fails with `fsync` is stored anyway.
        disk: An optional hook that receives each batch and a function that writes it, to model latency.
    """

    def __init__(self, *, quota_bytes: int = DEFAULT_QUOTA_BYTES) -> None:
        super().__init__(quota_bytes=quota_bytes)
        self.pending_fault = ""
        self.is_full = self.has_failed = self.failed_write_persists = False
        self.disk: Callable[[WriteBatch, Callable[[], None]], None] | None = None
        self._dropped: WriteBatch | None = None  # the batch whose sync failed
        self._stale: dict[int, LogEntry] = {}  # truncated entries that are still physically present

    def commit(self, batch: WriteBatch, staged: Callable[[], None] | None = None) -> None:
        """Write a batch. Retrying a failed sync succeeds without effect, as the kernel has dropped the pages."""
        if self.is_full:
            raise StoreFull("the disk is full")
        if batch is not self._dropped:
            super().commit(batch, staged)

    def _sync(self, batch: WriteBatch) -> None:
        fault, self.pending_fault = self.pending_fault, ""
        self.has_failed |= bool(fault)
        if fault == "eio":
            raise StorageError(fault)
        if not fault or self.failed_write_persists:
            if self.disk is None:
                super()._sync(batch)
            else:
                self.disk(batch, partial(super()._sync, batch))
        if fault:
            self._dropped = batch
            raise SyncFailed(fault)

    def _cut_entry(self, index: int) -> None:
        """Truncate an entry, leaving its bytes in place."""
        entry = self._log[index]
        self._drop_entry(index)
        self._stale[index] = entry

    def _drop_entry(self, index: int) -> None:
        super()._drop_entry(index)
        self._stale.pop(index, None)

    def copy(self) -> Self:
        """Return a copy of the file, for a restart or a later rollback."""
        other = super().copy()
        other._stale = dict(self._stale)
        return other

    def overwritten(self) -> list[int]:
        """Return the indexes that previously held an entry from another term."""
        return sorted(index for index, old in self._stale.items() if old != self._log.get(index, old))

    def misdirect(self, index: int, onto: int) -> bool:
        """Redirect the write of entry `index` onto entry `onto`, and return whether that exposes a stale entry.

        Checksums cover the index, so `onto` becomes corrupt. The missed slot keeps its old contents, which may be an
        overwritten entry with a valid checksum. Only its term reveals that it is stale.
        """
        self.rot(onto)
        older = self._stale.get(index)
        if older is None:
            self.rot(index)
            return False
        self._log[index] = older
        return True
