"""Validation and bookkeeping of write batches, shared by all store implementations."""

from __future__ import annotations

import msgspec

from graft.errors import StoreFull
from graft.interfaces import LogBounds, WriteBatch

DEFAULT_QUOTA_BYTES = 16 << 30

PURGE_STEP = 2000
"""Maximum entries purged per batch, so that a purge never blocks the log for long."""

SWEEP_STEP = 2000
"""Maximum spare rows removed per batch."""

MAX_KEY_BYTES = 511


def check_batch(bounds: LogBounds, batch: WriteBatch) -> None:
    """Raise ValueError if a batch is inconsistent with the log, which indicates a bug in the caller."""
    last = bounds.last
    if batch.truncate_from is not None:
        if not max(bounds.first, bounds.applied + 1) <= batch.truncate_from <= last + 1:
            raise ValueError(f"cannot truncate from {batch.truncate_from}: {bounds}")
        last = batch.truncate_from - 1
    for expected, entry in enumerate(batch.entries, last + 1):
        if entry.index != expected:
            raise ValueError(f"expected entry {expected}, got {entry.index}: {bounds}")
    last += len(batch.entries)
    for entry in batch.repaired:
        if not bounds.first <= entry.index <= last:
            raise ValueError(f"cannot repair entry {entry.index}: {bounds}")
    check_spare(bounds, batch)
    if batch.applied is not None and not bounds.applied <= batch.applied <= last:
        raise ValueError(f"cannot have applied {batch.applied} of {last}: {bounds}")


def check_spare(bounds: LogBounds, batch: WriteBatch) -> None:
    """Validate a batch's `staging`, `switch` and `sweep` fields."""
    if batch.staging and batch.sweep:
        raise ValueError("cannot stage and sweep rows in one batch")
    if batch.switch is None:
        return
    if batch != WriteBatch(hard_state=batch.hard_state, switch=batch.switch):
        raise ValueError("a switch can be combined only with a hard state")
    index = batch.switch.index
    if index < bounds.applied or (batch.switch.keep_log and not bounds.first - 1 <= index <= bounds.last):
        raise ValueError(f"cannot switch to {index}: {bounds}")


def check_key(key: bytes) -> None:
    if not 1 <= len(key) <= MAX_KEY_BYTES:
        raise ValueError(f"expected a key of 1 to {MAX_KEY_BYTES} bytes, got {len(key)}")


def changes_log(batch: WriteBatch) -> bool:
    return bool(
        batch.entries
        or batch.repaired
        or batch.hard_state is not None
        or batch.truncate_from is not None
        or batch.purge_to is not None
        or batch.switch is not None
    )


def changes_state(batch: WriteBatch) -> bool:
    return bool(batch.changes or batch.applied is not None or batch.staging or batch.sweep or batch.switch is not None)


def is_empty(bounds: LogBounds, batch: WriteBatch) -> bool:
    """Return whether the batch changes nothing, and so needs no transaction or sync."""
    return not (
        batch.entries
        or batch.repaired
        or batch.staging
        or batch.switch is not None
        or batch.sweep
        or batch.changes
        or batch.hard_state is not None
        or batch.applied not in (None, bounds.applied)
        or batch.truncate_from not in (None, bounds.last + 1)
        or purge_end(bounds, batch) >= bounds.first
    )


def purge_end(bounds: LogBounds, batch: WriteBatch, step: int = PURGE_STEP) -> int:
    """Return the last index to purge, limited by `step` and the previous applied index, or `first - 1` for none."""
    if batch.purge_to is None:
        return bounds.first - 1
    return max(bounds.first - 1, min(batch.purge_to, bounds.applied, bounds.first + step - 1))


def bounds_after(bounds: LogBounds, batch: WriteBatch, purged_to: int, purged_term: int) -> LogBounds:
    """Return the log bounds after a validated batch. `purged_term` is the term of entry `purged_to`."""
    if batch.switch is not None:
        index = batch.switch.index
        last = max(index, bounds.last) if batch.switch.keep_log else index
        return LogBounds(index + 1, last, index, batch.switch.term)
    last = bounds.last if batch.truncate_from is None else batch.truncate_from - 1
    applied = bounds.applied if batch.applied is None else batch.applied
    return LogBounds(purged_to + 1, last + len(batch.entries), applied, purged_term)


class Quota(msgspec.Struct, frozen=True):
    """The store's hard size limits.

    These lie well above the quota, which limits only new work (`graft.storage.space`): a member that rejected committed
    entries could neither progress nor process removals. The rest of the map is left for deletions, which also need
    pages because LMDB is copy-on-write.

    * New entries are rejected beyond `ceiling_bytes - reserve_bytes`.
    * State changes from committed entries, and staged rows, may also use the reserve.
    * Batches that only delete, truncate, purge or vote are always accepted, so that a full store can shrink.
    """

    quota_bytes: int
    initial_bytes: int = 0  # size when opened, so that an overfull store has headroom for removals

    @property
    def map_bytes(self) -> int:
        """The minimum address space to reserve."""
        return max(4 * self.quota_bytes, self.initial_bytes + 2 * self.quota_bytes)

    @property
    def ceiling_bytes(self) -> int:
        return max(3 * self.quota_bytes, self.initial_bytes + self.quota_bytes)

    @property
    def reserve_bytes(self) -> int:
        return min(self.quota_bytes // 8, 64 << 20)

    def limit(self, batch: WriteBatch) -> int | None:
        """Return the maximum usage in bytes after this batch, or None if it is unlimited."""
        if batch.entries:
            return self.ceiling_bytes - self.reserve_bytes
        if batch.staging or any(value is not None for _table, _key, value in batch.changes):
            return self.ceiling_bytes
        return None

    def full_error(self, used_bytes: int) -> StoreFull:
        return StoreFull(
            f"the store is full: {mebibytes(used_bytes)} are used, its quota is {mebibytes(self.quota_bytes)}",
            hint="remove old runs, or raise the quota; no recorded data was lost",
        )


def mebibytes(count: int) -> str:
    return f"{count / (1 << 20):.1f} MiB"
