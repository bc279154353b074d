"""Assembly of write batches in two lanes, each of which writes one batch at a time.

The *log* lane does group commit: everything queued during one sync goes into the next. A command waits only for that
sync. The *state* lane writes behind, combining the changes of many entries, which are replayed after a crash. It also
stages incoming snapshots. The lanes are coupled in three ways:

* A state batch waits until the entries that it covers are synced.
* The log is purged only up to the durable state.
* A snapshot switch changes both, so it never overlaps a state batch.

A batch that hits a full disk writes nothing. A cluster member retries until there is space; meanwhile it serves reads
and accepts removal requests, but acknowledges nothing. An embedded engine exits with the error instead. A purge
overtakes entries that wait like this, since it may be what frees their space.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

import msgspec

from graft.errors import StorageError, StoreFull
from graft.interfaces import Store, Switch, WriteBatch
from graft.raft import effects as fx
from graft.raft.driver.applier import Applier
from graft.raft.driver.hard_state import encode_hard_state, to_stored
from graft.raft.driver.overlay import Overlay
from graft.raft.driver.writes import WriteQueue


class Transaction(msgspec.Struct, frozen=True, eq=False):
    """A write batch and its completion data.

    `ticket` is the last Raft write that it contains or depends on, and `applied` the last index that its state covers;
    either may be 0. Snapshot jobs set the `synced` callback, and `on_full` to fail rather than wait for disk space.
    """

    batch: WriteBatch
    ticket: int = 0
    applied: int = 0
    switch: fx.SwitchToSnapshot | None = None
    synced: Callable[[], None] | None = None
    on_full: Callable[[StoreFull], None] | None = None


class WriteLane:
    """A serial queue of transactions.

    `in_flight` is the one being written, or the one that failed fatally. `full` is set while the disk is full.
    """

    def __init__(self, *, waits_for_space: bool) -> None:
        self._waits_for_space = waits_for_space
        self._retry: Transaction | None = None
        self.in_flight: Transaction | None = None
        self.full: StoreFull | None = None

    @property
    def is_free(self) -> bool:
        """True if no write is in flight and the disk is not full."""
        return self.in_flight is None and self.full is None

    @property
    def is_due(self) -> bool:
        """True if a batch is ready to be written."""
        raise NotImplementedError

    def begin(self) -> Transaction | None:
        """Return the next transaction to write, if any. The caller must then call `finish` or `fail`."""
        assert self.in_flight is None, "a write is already in flight"
        self.in_flight, self._retry = self._retry or self._next(), None
        return self.in_flight

    def _next(self) -> Transaction | None:
        raise NotImplementedError

    def finish(self) -> Transaction:
        """Mark the in-flight transaction as durable and return it."""
        transaction = self.in_flight
        assert transaction is not None, "no write is in flight"
        self.in_flight = self.full = None
        return transaction

    def fail(self, error: StorageError) -> None:
        """Handle a failed write. After a full disk, the caller backs off and `begin` returns the batch again.

        Re-raises `error` if the disk contents are unknown, or if the disk is full and this lane does not wait for
        space.
        """
        transaction = self.in_flight
        assert transaction is not None, "no write is in flight"
        if not isinstance(error, StoreFull) or not (self._waits_for_space or transaction.on_full):
            raise error
        self.in_flight = None
        if transaction.on_full is not None:
            transaction.on_full(error)
        else:
            self._retry, self.full = transaction, error


class StateLane(WriteLane):
    """The lane for state changes, which the driver flushes with `collect`.

    `durable` is the stored applied index. It is written even if no rows changed, because readers in other processes
    wait for the state to cover the log. `staged_id` names the fully staged snapshot, if any.
    """

    def __init__(self, writes: WriteQueue, applier: Applier, overlay: Overlay, *, waits_for_space: bool) -> None:
        super().__init__(waits_for_space=waits_for_space)
        self._writes, self._applier, self._overlay = writes, applier, overlay
        self._jobs: deque[Transaction] = deque()
        self._job_is_next = False
        self._collected: Transaction | None = None
        self.durable = self._collected_to = applier.applied
        self.staged_id = ""
        self.is_held = False  # a snapshot switch is being written

    def add(self, batch: WriteBatch, synced: Callable[[], None], on_full: Callable[[StoreFull], None] | None) -> None:
        """Queue a batch for a snapshot job. See `Transaction`."""
        self._jobs.append(Transaction(batch, synced=synced, on_full=on_full))

    def stop(self) -> None:
        """Drop the batches queued by snapshot jobs."""
        self._jobs.clear()

    @property
    def is_behind(self) -> bool:
        """True if some applied entries are not yet covered by a batch."""
        return self._applier.applied > self._collected_to

    def collect(self) -> None:
        """Collect the changes so far into a batch, unless the lane is busy."""
        is_busy = self.is_held or self.in_flight is not None or self._retry is not None
        if self._collected is None and not is_busy and self.is_behind:
            self._applier.drain()
            applied = self._collected_to = self._applier.applied
            batch = WriteBatch(changes=self._overlay.start_write(), applied=applied)
            self._collected = Transaction(batch, self._writes.newest, applied)

    @property
    def _is_ready(self) -> bool:
        """True if a collected batch's entries are synced. Indexes would not do: older entries may occupy them."""
        return self._collected is not None and self._writes.is_synced(self._collected.ticket)

    @property
    def is_due(self) -> bool:
        return not self.is_held and (bool(self._jobs) or self._retry is not None or self._is_ready)

    def _next(self) -> Transaction | None:
        """Return the next transaction, alternating between snapshot jobs and state changes."""
        assert not self.is_held, "the state is being replaced"
        if self._jobs and (self._job_is_next or not self._is_ready):
            self._job_is_next = False
            return self._jobs.popleft()
        self._job_is_next = True
        transaction = None
        if self._is_ready:
            transaction, self._collected = self._collected, None
        return transaction

    def finish(self) -> Transaction:
        transaction = super().finish()
        if transaction.synced is None:
            self.durable = transaction.applied
            self._overlay.end_write()
        return transaction

    def start_switch(self) -> None:
        """Pause the lane for a snapshot switch, discarding unwritten changes to the old state."""
        self.is_held = True
        self._collected = self._retry = None

    def finish_switch(self, applied: int) -> None:
        self.is_held, self.staged_id = False, ""
        self.durable = self._collected_to = applied


class LogLane(WriteLane):
    """The lane for the Raft core's queued `writes`."""

    def __init__(
        self, store: Store, writes: WriteQueue, state: StateLane, incarnation: int, *, waits_for_space: bool
    ) -> None:
        super().__init__(waits_for_space=waits_for_space)
        self._store, self._state, self._incarnation = store, state, incarnation
        self.writes = writes
        self._overtaken: Transaction | None = None  # rejected entries that wait for a purge

    @property
    def is_due(self) -> bool:
        is_retrying = self._retry is not None or self._overtaken is not None
        return self.writes.is_due or is_retrying or self._switch_is_ready or self._purge_index is not None

    def begin(self) -> Transaction | None:
        rejected = self._retry
        # A repair must not be overtaken, because the purge may remove its entry.
        if rejected is not None and rejected.batch.entries and not (rejected.batch.repaired or self.writes.has_repairs):
            purge_to = self._purge_index
            if purge_to is not None:
                self._overtaken = rejected
                self._retry = Transaction(WriteBatch(purge_to=purge_to))
        return super().begin()

    @property
    def _switch_is_ready(self) -> bool:
        switch, state = self.writes.switch, self._state
        return switch is not None and switch.meta.id == state.staged_id and state.in_flight is None

    @property
    def _purge_index(self) -> int | None:
        """The index up to which the log can be purged now, if any."""
        if not self.writes.purge_to:
            return None
        index = min(self.writes.purge_to, self._state.durable)
        return index if index >= self._store.bounds().first else None

    def _next(self) -> Transaction | None:
        """Return overtaken entries, a ready snapshot switch, or else all writes queued before the next one."""
        if (overtaken := self._overtaken) is not None:
            self._overtaken = None
            return overtaken
        if self._switch_is_ready:
            return self._switch()
        write, purge_to = self.writes.take(), self._purge_index
        if not write.ticket and purge_to is None:
            return None
        hard = write.hard_state
        batch = WriteBatch(
            entries=[to_stored(entry) for entry in write.entries],
            truncate_from=write.truncate_from,
            hard_state=None if hard is None else encode_hard_state(hard, self._incarnation),
            purge_to=purge_to,
            repaired=[to_stored(entry) for entry in write.repaired],
        )
        return Transaction(batch, write.ticket)

    def _switch(self) -> Transaction:
        """Return the transaction that makes the staged snapshot the current state."""
        self._state.start_switch()
        switch = self.writes.take_switch()
        meta = switch.meta
        hard = encode_hard_state(switch.hard_state, self._incarnation)
        batch = WriteBatch(hard_state=hard, switch=Switch(meta.index, meta.term, switch.keep_log))
        return Transaction(batch, switch.ticket, meta.index, switch)

    def finish(self) -> Transaction:
        transaction = super().finish()
        if transaction.switch is not None:
            self._state.finish_switch(transaction.applied)
        if self._store.bounds().first > self.writes.purge_to:
            self.writes.purge_to = 0
        return transaction
