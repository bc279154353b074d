"""Builds the turns for the store. There are two lanes, and each writes one turn at a time.

The *log* comes first: everything that Raft ordered while the last turn synced goes into the next one. That sync is all
that a command waits for.

The *state* follows behind: the changes of many entries are collected, and written when the pump finds the time. After a
crash the entries behind the state are applied again. Rows of a snapshot that arrives are written in this lane, too.

What connects the lanes:

* the state is never ahead of the log: its turn waits until all entries that it covers are synced (`StateTurns.begin`);
* the log is only cut behind the state (`LogTurns`);
* a switch to a snapshot changes both, so it waits for the state's turn under way, and the next one waits for it.

If the disk is full, nothing of a turn is written. A member of a cluster tries again until there is room. Until then it
answers reads, and can be told to remove data, but acknowledges nothing. A cluster of one in a person's own process ends
instead, with the reason.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

import msgspec

from graft.errors import StorageError, StoreFull
from graft.interfaces import Store, Switch, Turn
from graft.raft import effects as fx
from graft.raft_driver.applying import Applier
from graft.raft_driver.hard_state import encode_hard_state, to_stored
from graft.raft_driver.overlay import Overlay
from graft.raft_driver.writes import Writes


class Transaction(msgspec.Struct, frozen=True, eq=False):
    """A turn, and what follows from it once it is synced.

    `ticket`: of the newest write of Raft that is in it, or that its state is made of; 0: none. `applied`: its state
    covers the log up to this index; 0: it has no state. `switch`: it makes a snapshot the state. `synced`: a snapshot
    job waits for it. `gave_up`: on a full disk that job gets the error, and does not wait for room.
    """

    turn: Turn
    ticket: int = 0
    applied: int = 0
    switch: fx.SwitchToSnapshot | None = None
    synced: Callable[[], None] | None = None
    gave_up: Callable[[StoreFull], None] | None = None


class Lane:
    """`under_way`: the transaction that is being written, or that ended this member. `full`: the error of the last try,
    if the disk was full."""

    def __init__(self, *, waits_for_room: bool) -> None:
        self._waits_for_room = waits_for_room
        self._refused: Transaction | None = None
        self.under_way: Transaction | None = None
        self.full: StoreFull | None = None

    @property
    def is_free(self) -> bool:
        """Whether `begin` may be called now: nothing is being written, and the disk is not full."""
        return self.under_way is None and self.full is None

    @property
    def is_due(self) -> bool:
        """Whether there is anything to write that should not wait."""
        raise NotImplementedError

    def begin(self) -> Transaction | None:
        """The next transaction, to be written now, or None. Call `finish` or `failed` afterwards."""
        assert self.under_way is None, "one turn at a time"
        self.under_way, self._refused = self._refused or self._next(), None
        return self.under_way

    def _next(self) -> Transaction | None:
        raise NotImplementedError

    def finish(self) -> Transaction:
        """The transaction under way is on the disk. Returns it."""
        done = self.under_way
        assert done is not None, "nothing was written"
        self.under_way = self.full = None
        return done

    def failed(self, error: StorageError) -> None:
        """The store refused the transaction under way. Returns if the member can go on: wait a while, then `begin`
        gives the same transaction again. Raises `error` if the content of the disk is unknown, or if it is full in a
        cluster of one."""
        refused = self.under_way
        assert refused is not None, "nothing was written"
        if not isinstance(error, StoreFull) or not (self._waits_for_room or refused.gave_up):
            raise error
        self.under_way = None
        if refused.gave_up is not None:
            refused.gave_up(error)
        else:
            self._refused, self.full = refused, error


class StateTurns(Lane):
    """`staged_id`: the snapshot whose rows are all in the store, so that a switch to it may be written. `durable`: the
    stored state covers the log up to there.

    The pump says when the changes so far are to be written (`collect`). Entries that changed nothing count, too: a
    reader in another process waits until the state covers the log.
    """

    def __init__(self, writes: Writes, applier: Applier, overlay: Overlay, *, waits_for_room: bool) -> None:
        super().__init__(waits_for_room=waits_for_room)
        self._writes, self._applier, self._overlay = writes, applier, overlay
        self._jobs: deque[Transaction] = deque()
        self._job_is_next = False
        self._collected: Transaction | None = None
        self.durable = self._collected_to = applier.applied
        self.staged_id = ""
        self.is_held = False  # by a switch to a snapshot that is being written

    def add(self, turn: Turn, synced: Callable[[], None], gave_up: Callable[[StoreFull], None] | None) -> None:
        """Queue a turn of a snapshot job; see `Transaction`."""
        self._jobs.append(Transaction(turn, synced=synced, gave_up=gave_up))

    def stop(self) -> None:
        """Drop the turns of jobs, which do not go on."""
        self._jobs.clear()

    @property
    def is_behind(self) -> bool:
        """Whether something was applied that no turn covers yet."""
        return self._applier.applied > self._collected_to

    def collect(self) -> None:
        """Have the changes so far written. What is applied from now on goes into a later turn."""
        is_busy = self.is_held or self.under_way is not None or self._refused is not None
        if self._collected is None and not is_busy and self.is_behind:
            self._applier.drain()
            applied = self._collected_to = self._applier.applied
            turn = Turn(changes=self._overlay.begin_write(), applied=applied)
            self._collected = Transaction(turn, self._writes.newest, applied)

    @property
    def _is_ready(self) -> bool:
        """Whether there are changes to write, and the stored log has the entries that made them. (Its last index alone
        does not tell: entries of an older term may still stand in their places.)"""
        return self._collected is not None and self._writes.is_synced(self._collected.ticket)

    @property
    def is_due(self) -> bool:
        return not self.is_held and (bool(self._jobs) or self._refused is not None or self._is_ready)

    def _next(self) -> Transaction | None:
        """Jobs and changes take turns."""
        assert not self.is_held, "the state is being replaced"
        if self._jobs and (self._job_is_next or not self._is_ready):
            self._job_is_next = False
            return self._jobs.popleft()
        self._job_is_next = True
        found = None
        if self._is_ready:
            found, self._collected = self._collected, None
        return found

    def finish(self) -> Transaction:
        done = super().finish()
        if done.synced is None:
            self.durable = done.applied
            self._overlay.end_write()
        return done

    def replace(self) -> None:
        """A snapshot takes the place of the state: what was collected of the old one is not written any more."""
        self.is_held = True
        self._collected = self._refused = None

    def replaced(self, applied: int) -> None:
        self.is_held, self.staged_id = False, ""
        self.durable = self._collected_to = applied


class LogTurns(Lane):
    """`writes`: what Raft ordered."""

    def __init__(
        self, store: Store, writes: Writes, state: StateTurns, incarnation: int, *, waits_for_room: bool
    ) -> None:
        super().__init__(waits_for_room=waits_for_room)
        self._store, self._state, self._incarnation = store, state, incarnation
        self.writes = writes

    @property
    def is_due(self) -> bool:
        return self.writes.is_due or self._refused is not None or self._switch_is_ready or self._cut is not None

    @property
    def _switch_is_ready(self) -> bool:
        switch, state = self.writes.switch, self._state
        return switch is not None and switch.meta.id == state.staged_id and state.under_way is None

    @property
    def _cut(self) -> int | None:
        """How far the log may be cut now, if at all."""
        if not self.writes.purge_to:
            return None
        index = min(self.writes.purge_to, self._state.durable)
        return index if index >= self._store.bounds().first else None

    def _next(self) -> Transaction | None:
        """Everything that Raft ordered, up to the next switch."""
        if self._switch_is_ready:
            return self._switch()
        write, cut = self.writes.take(), self._cut
        if not write.ticket and cut is None:
            return None
        hard = write.hard_state
        turn = Turn(
            entries=[to_stored(entry) for entry in write.entries],
            truncate_from=write.truncate_from,
            hard_state=None if hard is None else encode_hard_state(hard, self._incarnation),
            purge_to=cut,
            repaired=[to_stored(entry) for entry in write.repaired],
        )
        return Transaction(turn, write.ticket)

    def _switch(self) -> Transaction:
        """The staged snapshot becomes the state, in one small transaction."""
        self._state.replace()
        switch = self.writes.take_switch()
        meta = switch.meta
        hard = encode_hard_state(switch.hard_state, self._incarnation)
        turn = Turn(hard_state=hard, switch=Switch(meta.index, meta.term, switch.keep_log))
        return Transaction(turn, switch.ticket, meta.index, switch)

    def finish(self) -> Transaction:
        done = super().finish()
        if done.switch is not None:
            self._state.replaced(done.applied)
        if self._store.bounds().first > self.writes.purge_to:
            self.writes.purge_to = 0
        return done
