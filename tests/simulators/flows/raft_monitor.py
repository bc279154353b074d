"""Raft invariant checks for full-tier members.

This covers S1 to S18 of the Raft simulator, and part of S23: no later term has a leader while a lease read is served.
`MonitoredCore` reports its events and effects to the process's `RaftMonitor`, which also sees disk writes and outgoing
messages.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from typing import Any, Final

from graft.raft import Raft, RecoveredState
from graft.raft import effects as fx
from graft.raft import events as ev
from graft.raft.driver.hard_state import from_stored
from graft.raft.messages import Message
from graft.raft.records import Entry
from tests.simulators.raft.checks.acks import AckOracle
from tests.simulators.raft.checks.disk import DiskOracle
from tests.simulators.raft.checks.invariants import PROMISES, ShadowState, SharedLedger, Violation
from tests.simulators.raft.disk import DiskImage


class MonitoredCore(Raft):
    """A Raft core that reports to its monitor."""

    __slots__ = ("monitor",)

    monitor: RaftMonitor

    def handle_many(self, events: Sequence[ev.Event], now: float) -> list[fx.Effect]:
        self.monitor.before_events(events)
        effects = super().handle_many(events, now)
        self.monitor.after_events(effects)
        return effects


class RaftMonitor:
    """The Raft monitor of one process. Implements `tests.simulators.raft.checks.disk.WatchedProcess`."""

    def __init__(self, ledger: SharedLedger, image: DiskImage, core: Raft, recovered: RecoveredState) -> None:
        config = core.state.config
        self.identity = (config.id, config.incarnation)
        self.ledger, self.image, self.raft = ledger, image, core
        self.watch = ShadowState.of(ledger, self.identity, image, recovered)
        self._disk, self._acks = DiskOracle(self), AckOracle(self)
        self.term_before = self.watch.term
        self._leads = False
        self._events: Sequence[ev.Event] = ()
        self._unapplied: deque[Entry] = deque()  # committed entries that are not applied yet

    def before_events(self, events: Sequence[ev.Event]) -> None:
        """Observe events before the core handles them."""
        self._events, self.term_before = events, self.watch.term
        for event in events:
            if type(event) is ev.EntriesApplied:
                while self._unapplied and self._unapplied[0].index <= event.index:
                    self.watch.apply((self._unapplied.popleft(),))
            elif type(event) is ev.Persisted and event.ticket:
                self._disk.on_synced(event.ticket)

    def after_events(self, effects: Sequence[fx.Effect]) -> None:
        """Observe the core's effects before they are executed."""
        state, watch = self.raft.state, self.watch
        # Within the term that it led, it commits by counting replicas under its previous configuration.
        counts = self._leads and state.term == watch.term
        if counts and not state.stopped:
            self._check(by_counting=True)
        for effect in effects:
            observe = _OBSERVERS.get(type(effect))
            if observe is not None:
                observe(self, effect)
        if not state.stopped:
            self._check(by_counting=counts)
            self._disk.check_state()
            for event in self._events:
                self._acks.after_event(event)

    def _check(self, *, by_counting: bool) -> None:
        state, watch = self.raft.state, self.watch
        if state.commit != watch.commit:
            watch.committed(state.commit, by_counting=by_counting)
        watch.marks(state.log.first - 1, state.applied, state.commit, state.log.last)

    def check_sent(self, message: Message) -> None:
        """Check a message as it is sent."""
        if isinstance(message, PROMISES):
            self.watch.check_sent(message, self.image)
            self._acks.on_transmit(message)

    def written(self) -> None:
        """Observe a completed disk write."""
        self.watch.synced(self.image)

    # Effects

    def _persist(self, effect: fx.Persist) -> None:
        self.watch.persist(effect)
        self._disk.on_write(effect)

    def _switch(self, effect: fx.SwitchToSnapshot) -> None:
        """Observe a snapshot switch, which discards the entries that were waiting to be applied."""
        self.watch.switch(effect)
        self._disk.on_write(effect)
        self._unapplied.clear()
        self.watch.applied = effect.meta.index

    def _purge(self, effect: fx.PurgeLog) -> None:
        self.watch.purge(effect.index, self.image)

    def _apply(self, effect: fx.ApplyEntries) -> None:
        self._unapplied.extend(effect.entries)

    def _role(self, effect: fx.ReportRole) -> None:
        leads = effect.role == "leader"
        if leads and not self._leads:
            self.watch.became_leader(effect.term, self.image)
        self._leads = self.watch.leading = leads

    def _send(self, effect: fx.Send) -> None:
        self._acks.on_send(effect.message)

    def _drop_held(self, effect: fx.DropHeld) -> None:
        self._acks.on_drop_held()

    def _answer(self, effect: fx.AnswerRead) -> None:
        newest = max(self.ledger.leaders, default=0)
        if effect.valid_until is not None and newest > self.watch.term:
            raise Violation(
                "S23", f"{self.identity} served a lease read in term {self.watch.term} after term {newest} started"
            )

    def _forgotten(self, effect: fx.ReportForgotten) -> None:
        """Fail, because this tier never rolls a disk back."""
        raise Violation("forgotten", f"{self.identity} wrongly reports that {effect.id} lost entries: {effect}")


_OBSERVERS: Final[dict[type, Callable[[RaftMonitor, Any], None]]] = {
    fx.Persist: RaftMonitor._persist,
    fx.SwitchToSnapshot: RaftMonitor._switch,
    fx.PurgeLog: RaftMonitor._purge,
    fx.ApplyEntries: RaftMonitor._apply,
    fx.ReportRole: RaftMonitor._role,
    fx.ReportForgotten: RaftMonitor._forgotten,
    fx.Send: RaftMonitor._send,
    fx.DropHeld: RaftMonitor._drop_held,
    fx.AnswerRead: RaftMonitor._answer,
}


def initial_ledger(image: DiskImage) -> SharedLedger:
    """Build the ledger of a bootstrapped cluster whose members all have this disk image."""
    ledger, previous_term = SharedLedger(), 0
    for stored in image.entries(1, image.last, max_bytes=1 << 40):
        entry = from_stored(stored)
        ledger.record_entry(entry, previous_term)
        if entry.index <= image.applied:
            ledger.committed.append(entry.term)
        previous_term = entry.term
    ledger.committed_versions = [image.hard.versions[-1]]
    return ledger
