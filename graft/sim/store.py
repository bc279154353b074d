"""An in-memory `graft.interfaces.Store` with fault injection. It passes the same contract suite as LMDB.

After EIO or with a full disk, nothing is written. After an fsync error, the batch may or may not be present, and a
second sync falsely succeeds (Rebello et al., *Can applications recover from fsync failures?*, ATC 2020).
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from graft.errors import StorageError, StoreFull, SyncFailed
from graft.interfaces import WriteBatch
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
