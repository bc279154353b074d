"""A member's simulated disk, with its store, snapshot files and failure modes.

A `DiskImage` holds the synced data. Write batches are atomic, except for these faults:

* Torn write: the interrupted batch is present, but its last entries fail their checksum.
* Bit rot: synced entries fail their checksum later.
* Misdirected write: an entry overwrites another (`DiskImage.misdirect`).
* Rollback: the store reverts to a consistent older copy.
* fsync error: the batch may or may not be present. A second sync falsely succeeds, because the kernel has dropped the
  pages (Rebello et al., *Can applications recover from fsync failures?*, ATC 2020).
* EIO or a full disk: nothing is written. After a full disk, the write can be retried.

Latency is modeled by the process that uses the disk.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable
from typing import Self

from attrs import Factory, define

from graft.errors import StorageError, StoreFull
from graft.interfaces import Dump, LogEntry, WriteBatch
from graft.raft.driver.hard_state import decode_hard_state
from graft.raft.records import HardState
from graft.sim.rng import SplitMix
from graft.sim.store import SimulatedStore
from graft.storage.batches import DEFAULT_QUOTA_BYTES
from graft.storage.memory import MemoryStore
from graft.storage.memory_snapshots import MemorySnapshots


class DiskImage(SimulatedStore):
    """The synced contents of a store, with cached metadata for the invariant checks.

    `terms` records entries as written, regardless of later damage. `corrupt` holds the damaged indexes, detected or
    not, and `torn` those that were never fully written. `starts` counts process starts.

    Invariant: `terms[k]` belongs to entry `first + k`; `applied >= first - 1`; `torn <= corrupt`, all in the log.
    """

    purge_step = 3  # small, so that crashes often interrupt a purge

    def __init__(self, *, quota_bytes: int = DEFAULT_QUOTA_BYTES) -> None:
        super().__init__(quota_bytes=quota_bytes)
        self.hard = HardState()
        self.first, self.applied = 1, 0
        self.terms: list[int] = []
        self.corrupt: set[int] = set()
        self.torn: set[int] = set()
        self.starts = 0
        self._stale: dict[int, LogEntry] = {}  # truncated entries that are still physically present

    @classmethod
    def of(cls, store: MemoryStore) -> Self:
        """Copy a store whose log has not been purged."""
        bounds, image = store.bounds(), cls()
        entries = store.entries(1, bounds.last, max_bytes=1 << 40)
        with store.dump() as dump:
            image.commit(
                WriteBatch(entries, hard_state=store.hard_state(), changes=list(dump.rows), applied=dump.applied)
            )
        return image

    @property
    def last(self) -> int:
        return self.first + len(self.terms) - 1

    def stored_term(self, index: int) -> int | None:
        """Return the term of a log entry, even if it is corrupt."""
        return self.terms[index - self.first] if self.first <= index <= self.last else None

    def holds(self, index: int, term: int) -> bool:
        """Return whether an entry was synced to the log or the state, ignoring later bit rot."""
        return index <= self.applied or (index not in self.torn and self.stored_term(index) == term)

    def torn_in(self, first: int, last: int) -> bool:
        return any(first <= index <= last for index in self.torn)

    def copy(self) -> Self:
        other = super().copy()
        other.hard, other.first, other.applied, other.starts = self.hard, self.first, self.applied, self.starts
        other.terms, other.corrupt, other.torn = list(self.terms), set(self.corrupt), set(self.torn)
        other._stale = dict(self._stale)
        return other

    def _cut_entry(self, index: int) -> None:
        """Truncate an entry, leaving its bytes in place."""
        entry = self._log[index]
        self._drop_entry(index)
        self._stale[index] = entry

    def _drop_entry(self, index: int) -> None:
        super()._drop_entry(index)
        self._stale.pop(index, None)

    def _write(self, batch: WriteBatch) -> None:
        super()._write(batch)
        if batch.truncate_from is not None:
            del self.terms[batch.truncate_from - self.first :]
            self._keep_damage(0, batch.truncate_from)
        for entry in batch.entries:
            self.terms.append(entry.term)
        for entry in batch.repaired:
            assert self.stored_term(entry.index) == entry.term, f"repair of a missing entry: {entry}"
            self.corrupt.discard(entry.index)
            self.torn.discard(entry.index)
        if batch.hard_state is not None:
            self.hard, _ = decode_hard_state(batch.hard_state)
        if batch.switch is not None and not batch.switch.keep_log:
            self.terms.clear()
        bounds = self._bounds
        if bounds.first != self.first:
            del self.terms[: bounds.first - self.first]
            self.first = bounds.first
            self._keep_damage(self.first, self.last + 1)
        self.applied = bounds.applied

    # Damage

    def tear(self, from_index: int) -> None:
        """Mark the entries from `from_index` on as partially written."""
        torn = range(max(from_index, self.applied + 1, self.first), self.last + 1)
        self.torn |= set(torn)
        self.corrupt_entries(torn)

    def corrupt_entries(self, indexes: Iterable[int]) -> None:
        for index in indexes:
            self.rot(index)

    def rot(self, index: int) -> None:
        super().rot(index)
        self.corrupt.add(index)

    def overwritten(self) -> list[int]:
        """Return the indexes that previously held an entry from another term."""
        return sorted(index for index, old in self._stale.items() if old != self._log.get(index, old))

    def misdirect(self, index: int, onto: int) -> bool:
        """Redirect the write of entry `index` onto entry `onto`, and return whether that exposes a stale entry.

        Checksums cover the index, so `onto` becomes corrupt. The missed slot keeps its old contents, which may be an
        overwritten entry with a valid checksum. Only its term reveals that it is stale.
        """
        self.corrupt.add(index)
        self.rot(onto)
        older = self._stale.get(index)
        if older is None:
            self.rot(index)
            return False
        self._log[index] = older
        return True

    def _keep_damage(self, start: int, stop: int) -> None:
        self.corrupt = {i for i in self.corrupt if start <= i < stop}
        self.torn &= self.corrupt


class SimulatedSnapshots(MemorySnapshots):
    """Snapshot files whose export fails `fails` times per mille. `took_us` is the last export's duration."""

    def __init__(self, rng: SplitMix, fails: int, fired: Counter[str]) -> None:
        super().__init__(retain=0)
        self._rng, self._fails, self._fired = rng, fails, fired
        self.took_us = 0

    def export(self, id: str, dump: Dump, poll: Callable[[], None]) -> tuple[int, str]:
        if self._rng.chance(self._fails):
            self._fired["disk.snapshot_failed"] += 1
            raise StoreFull("the disk is full")
        self.took_us = self._rng.exponential(2_000) + self._rng.chance(200) * self._rng.below(200_000)
        return super().export(id, dump, poll)

    @property
    def exported(self) -> list[str]:
        """The ids of the exported files that have not been dropped."""
        return sorted(self._files)

    def start(self) -> None:
        """Discard the previous process's exports."""
        self._files.clear()


@define
class DiskFaults:
    """A disk's active faults. `slow_us` is added to every write, and `fail` applies to the next one."""

    slow_us: int = 0
    full: bool = False
    fail: str = ""  # `eio`, `fsync`


@define(eq=False)
class MemberDisk:
    """A machine's disk and identity. `starts` counts process starts, and is kept outside the store."""

    id: str
    snapshots: SimulatedSnapshots
    incarnation: int = 1
    image: DiskImage = Factory(DiskImage)
    faults: DiskFaults = Factory(DiskFaults)
    starts: int = 0

    @property
    def identity(self) -> tuple[str, int]:
        return (self.id, self.incarnation)

    @property
    def is_broken(self) -> bool:
        """True if the disk is corrupt or an fsync failure is pending."""
        return bool(self.image.corrupt) or self.faults.fail == "fsync"

    def renew(self) -> None:
        """Replace the disk with an empty one, which gives the member a new identity."""
        self.incarnation += 1
        self.empty()

    def empty(self) -> None:
        self.image, self.starts = DiskImage(), 0
        self.snapshots.discard()

    def commit(self, batch: WriteBatch, rng: SplitMix) -> None:
        """Write a batch, applying any pending fault. Raises `StorageError`."""
        trouble, image = self.faults, self.image
        if trouble.full:
            raise StoreFull("full")
        if trouble.fail:
            image.pending_fault, image.failed_write_persists = trouble.fail, trouble.fail == "fsync" and rng.chance(500)
        try:
            image.commit(batch)
        except StorageError:
            trouble.fail = ""
            raise
        image.pending_fault = ""  # the batch was empty, so the fault stays pending
