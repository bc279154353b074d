"""Applies committed entries to the state machine, in slices, so that a member that catches up never blocks the others.

While a switch to a snapshot is under way, applying is on hold: the snapshot covers the entries that waited, and entries
that come later wait until it is installed.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from typing import Any, Final

from graft import raft
from graft.interfaces import Clock, Store
from graft.raft_driver.hard_state import from_stored
from graft.raft_driver.overlay import Overlay
from graft.raft_driver.proposals import Done, Proposal, Proposals
from graft.raft_driver.state_machine import StateMachine

MAX_SLICE_ENTRIES: Final = 256  # one apply takes tens of microseconds, and everything else waits for the slice
MAX_SLICE_SECONDS: Final = 0.02  # but an entry that opens a map, or ends many attempts, takes milliseconds


class Applier:
    """`applied`: the state covers the log up to this index. `handed`: the newest entry that the core handed out and
    that is applied. They differ only after a replay, which is ahead of the core.
    """

    def __init__(self, machine: StateMachine, overlay: Overlay, clock: Clock, applied: int) -> None:
        self._machine, self._overlay, self._clock = machine, overlay, clock
        self.applied = self.handed = applied
        self._waiting: deque[raft.Entry] = deque()
        self._holds = 0  # switches to a snapshot that are ordered and not done

    @property
    def is_ready(self) -> bool:
        return bool(self._waiting) and not self._holds

    def add(self, entries: Sequence[raft.Entry]) -> None:
        self._waiting.extend(entries)

    def hold(self) -> None:
        self._holds += 1
        self._waiting.clear()

    def switched(self, index: int) -> None:
        """A snapshot replaced the state. It covers the log up to `index`."""
        self._holds -= 1
        self._overlay.clear()
        self.applied = self.handed = index
        self._machine.reset()

    def apply_slice(self, proposals: Proposals) -> tuple[list[Any], list[tuple[Done, Any]]]:
        """Apply the next slice. Returns the results, and each proposer with the result of its command."""
        results: list[Any] = []
        answers: list[tuple[Done, Any]] = []
        until = self._clock.monotonic() + MAX_SLICE_SECONDS
        for _ in range(min(len(self._waiting), MAX_SLICE_ENTRIES)):
            entry = self._waiting.popleft()
            self.handed = entry.index
            proposal = proposals.applied(entry)
            applied = self._apply(entry, proposal)
            if applied is not None:
                results.append(applied)
                if proposal is not None and proposal.done is not None:
                    answers.append((proposal.done, applied))
            if self._clock.monotonic() > until:
                break
        self._overlay.take(*self._machine.preview())
        return results, answers

    def replay(self, store: Store, last: int) -> None:
        """Apply the entries behind the state, up to `last`. Effects are not carried out."""
        assert last >= self.applied
        while self.applied < last:
            for stored in store.entries(self.applied + 1, last):
                self._apply(from_stored(stored), None)
            self.drain()

    def _apply(self, entry: raft.Entry, proposal: Proposal | None) -> Any:
        """Apply one committed entry, unless a replay already did."""
        if entry.index <= self.applied:
            return None
        self.applied = entry.index
        if entry.kind != raft.EntryKind.COMMAND:
            return None
        command = self._machine.decode(entry.data) if proposal is None else proposal.command
        return self._machine.apply(entry.index, command)

    def drain(self) -> None:
        """Let the overlay have all that was applied in the form in which it is stored."""
        self._overlay.take(self._machine.drain())
