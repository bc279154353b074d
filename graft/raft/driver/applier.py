"""Application of committed entries, in bounded slices so that catching up never blocks the event loop.

Applying pauses during a snapshot switch. The snapshot covers the entries already queued, and later ones wait.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final

from graft import raft
from graft.interfaces import Clock, Store
from graft.raft.driver.hard_state import from_stored
from graft.raft.driver.overlay import Overlay
from graft.raft.driver.proposals import Proposal, Proposals
from graft.raft.driver.state_machine import StateMachine

MAX_SLICE_ENTRIES: Final = 256  # a typical entry takes tens of microseconds
MAX_SLICE_SECONDS: Final = 0.02  # but one that expands a map or finishes many attempts takes milliseconds
URGENT_SLICE_SECONDS: Final = 0.004


class Applier:
    """The queue of committed entries in front of the state machine.

    `applied` is the last index in the state, and `delivered` the last applied index that came from the core. They
    differ only after a replay, which runs ahead of the core.
    """

    def __init__(self, machine: StateMachine, overlay: Overlay, clock: Clock, applied: int) -> None:
        self._machine, self._overlay, self._clock = machine, overlay, clock
        self.applied = self.delivered = applied
        self._waiting: deque[raft.Entry] = deque()
        self._holds = 0  # pending snapshot switches

    @property
    def is_ready(self) -> bool:
        return bool(self._waiting) and not self._holds

    def add(self, entries: Sequence[raft.Entry]) -> None:
        self._waiting.extend(entries)

    def hold(self) -> None:
        self._holds += 1
        self._waiting.clear()

    def finish_switch(self, index: int) -> None:
        """Resume after a snapshot at `index` replaced the state."""
        self._holds -= 1
        self._overlay.clear()
        self.applied = self.delivered = index
        self._machine.reset()

    def apply_slice(self, proposals: Proposals) -> None:
        """Apply the next slice, dispatch its effects, and then notify the proposers.

        The changes enter the overlay first, because both the effects' handlers and the proposers read the new state.
        """
        results: list[Any] = []
        callbacks: list[Callable[[], None]] = []
        seconds = URGENT_SLICE_SECONDS if self._machine.is_urgent else MAX_SLICE_SECONDS
        deadline = self._clock.monotonic() + seconds
        for _ in range(min(len(self._waiting), MAX_SLICE_ENTRIES)):
            entry = self._waiting.popleft()
            self.delivered = entry.index
            proposal = proposals.on_applied(entry)
            applied = self._apply(entry, proposal)
            if applied is not None:
                results.append(applied)
                if proposal is not None and proposal.done is not None:
                    callbacks.append(partial(proposal.done, applied))
            if self._clock.monotonic() > deadline:
                break
        self._overlay.take(*self._machine.preview())
        self._machine.dispatch(results)
        for callback in callbacks:
            callback()

    def replay(self, store: Store, last: int) -> None:
        """Apply stored entries up to `last` without dispatching their effects."""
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
        # The member that proposed a command still has it, and need not decode it.
        command = self._machine.decode(entry.data) if proposal is None else proposal.command
        return self._machine.apply(entry.index, command)

    def drain(self) -> None:
        """Move all applied changes into the overlay in their serialized form."""
        self._overlay.take(self._machine.drain())
