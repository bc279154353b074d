"""S17: synced data matches the requested writes and is internally consistent.

The driver may merge pending writes, so the oracle records the last entry and hard state expected at each ticket. A
crash may or may not preserve the batch in flight, but the hard state must always match the stored entries.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Collection
from typing import Protocol

from attrs import frozen

from graft.raft import Raft
from graft.raft.effects import Persist, SwitchToSnapshot
from graft.raft.records import HardState
from tests.simulators.raft.checks.invariants import Identity, ShadowState, SharedLedger, Violation
from tests.simulators.raft.disk import DiskImage


@frozen
class _Expected:
    """The expected disk contents once a ticket is synced."""

    ticket: int
    last: int
    last_term: int | None
    hard_state: HardState


class WatchedProcess(Protocol):
    """The view of a process that oracles need. `term_before` is the core's term when the current step started."""

    @property
    def term_before(self) -> int: ...
    @property
    def identity(self) -> Identity: ...
    @property
    def image(self) -> DiskImage: ...
    @property
    def ledger(self) -> SharedLedger: ...
    @property
    def watch(self) -> ShadowState: ...
    @property
    def raft(self) -> Raft: ...


class DiskOracle:
    """The durability oracle."""

    def __init__(self, process: WatchedProcess) -> None:
        self.process = process
        self._requested: deque[_Expected] = deque()
        self._hard_state = process.image.hard
        check_hard_state(process.image, process.ledger, process.identity)

    def on_write(self, effect: Persist | SwitchToSnapshot) -> None:
        """Record the expected result of a write that the watch has already seen."""
        watch = self.process.watch
        if effect.hard_state is not None:
            self._hard_state = effect.hard_state
        self._requested.append(_Expected(effect.ticket, watch.last, watch.term_at(watch.last), self._hard_state))

    def on_synced(self, ticket: int) -> None:
        """Check the disk after the driver reports `ticket` as synced."""
        requested, image, member = self._requested, self.process.image, self.process.identity
        expected: _Expected | None = None
        while requested and requested[0].ticket <= ticket:
            expected = requested.popleft()
        if expected is None:
            return
        if image.last != expected.last or image.stored_term(expected.last) not in (expected.last_term, None):
            stored = (image.last, image.stored_term(image.last))
            raise Violation(
                "S17", f"{member} synced {ticket}: expected {(expected.last, expected.last_term)}, got {stored}"
            )
        if image.hard is not expected.hard_state and image.hard != expected.hard_state:
            raise Violation("S17", f"{member} synced {ticket}: expected {expected.hard_state}, got {image.hard}")
        check_hard_state(image, self.process.ledger, member)

    def check_state(self) -> None:
        """Check that the core has requested a write for all of its persistent state."""
        state, watch = self.process.raft.state, self.process.watch
        log, terms = state.log, watch.terms
        actual = (state.term, state.vote, log.last, log.run_terms[-1])
        requested = (watch.term, watch.vote, watch.first + len(terms) - 1, terms[-1] if terms else watch.before)
        if actual != requested:
            raise Violation("S17", f"{self.process.identity} has {actual} in memory, but persisted {requested}")
        if log.run_starts[0] >= log.first:
            raise Violation("S17", f"{self.process.identity} does not know the terms of its log from {log.first} on")
        if log.pending and any(last > log.last for _, last in log.pending):
            raise Violation("S17", f"{self.process.identity} has pending writes past its log: {log.pending}")
        if log.window_first > log.durable + 1 and log.window_first > log.first:
            raise Violation("S17", f"{self.process.identity} evicted unsynced entries after {log.durable}")
        indexes = (state.configurations[-1][0], state.view.index, state.versions[-1][0])
        configured = watch.configurations[-1][0]
        if indexes != (configured, configured, self._hard_state.versions[-1][0]):
            raise Violation("S17", f"{self.process.identity} has mismatched configuration, view and version: {indexes}")


def check_hard_state(image: DiskImage, ledger: SharedLedger, member: Identity) -> None:
    """Check that the stored hard state describes the stored entries."""
    _check_runs(image, member)
    hard = image.hard
    _check_history("configurations", ledger.configurations, [index for index, _ in hard.configurations], image, member)
    _check_history("versions", ledger.versions, [index for index, _ in hard.versions], image, member)


def _check_runs(image: DiskImage, member: Identity) -> None:
    """Check both ends of each term run, which suffices because terms never decrease."""
    runs, first, last = image.hard.runs, image.first, image.last
    ends = [start - 1 for start, _ in runs[1:]] + [last]
    for (start, term), end in zip(runs, ends, strict=True):
        inside = [index for index in (max(start, first), end) if start <= index <= end]
        if start > last or any(image.stored_term(index) not in (term, None) for index in inside):
            raise Violation(
                "S17", f"{member} stored {runs}, but run {start}/{term} does not match its log up to {last}"
            )
    if runs[0][0] > max(first - 1, image.applied):  # an unfinished purge leaves extra entries
        raise Violation("S17", f"{member} stored {runs}, but its log starts at {first}")


def _check_history(
    name: str, known: Collection[tuple[int, int]], indexes: list[int], image: DiskImage, member: Identity
) -> None:
    """Check the hard state's `indexes` against `known`, the (index, term) of every such entry ever created."""
    stored = {index for index, term in known if image.stored_term(index) == term}
    covered = max((index for index in stored if index <= image.applied), default=0)
    in_log = {index for index in indexes if index >= image.first}
    if not in_log <= stored or not {index for index in stored if index >= covered} <= in_log:
        raise Violation("S17", f"{member} stored {name} at {indexes}, but its log has them at {sorted(stored)}")
    if indexes[0] > image.applied:
        raise Violation("S17", f"{member} stored {name} at {indexes}, but none for applied index {image.applied}")
