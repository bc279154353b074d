"""Per-event observation of a Raft process.

The observer sits between the replica and the core. It writes the trace, passes effects to the monitor and oracles,
checks the core's indexes, and injects crashes between effects.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Any, Final

from graft.raft import effects as fx
from graft.raft import events as ev
from graft.raft.messages import Message
from graft.raft.records import Entry, EntryKind
from graft.sim.faults import PowerOff
from tests.simulators.raft.checks.invariants import PROMISES, Violation
from tests.simulators.raft.oracles import Oracles
from tests.simulators.raft.process import SimulatedProcess
from tests.simulators.raft.records import event_record


class ProcessObserver:
    """The `tests.simulators.raft.process.Observer` of one process."""

    def __init__(self, process: SimulatedProcess) -> None:
        self.process, self.context, self.watch = process, process.context, process.watch
        self.oracles = Oracles(process)
        self._core, self._state = process.raft, process.raft.state
        self._unapplied: deque[Entry] = deque()  # committed entries that are not applied yet
        self._replayed = 0  # the index reached by replay at startup

    def handle(self, event: ev.Event, now: float) -> list[fx.Effect]:
        """Pass an event to the core, check the invariants, and return the effects."""
        process, oracles = self.process, self.oracles
        self.context.trace.add((process.heap.now_us, process.id, *event_record(event)))
        self.context.events += 1
        if now > process.now:
            process.now = now
        if type(event) is ev.EntriesRead and event.corrupt is not None:
            process.fired["disk.corrupt_read"] += 1
        oracles.before_event(event)
        effects = self._core.handle(event, now)
        # Within the term that it led, it commits by counting replicas under its previous configuration.
        counted = process.leading and self._state.term == self.watch.term
        if counted and not self._state.stopped:
            self._check(counted=True)
        for effect in effects:
            if process.crash_countdown:
                self._maybe_crash(effect)
            oracles.on_effect(effect)
            observe = _OBSERVERS.get(type(effect))
            if observe is not None:
                observe(self, effect)
        if not self._state.stopped:  # a stopped core has state changes without effects
            self._check(counted=counted)
            oracles.after_event(event)
        return effects

    def _maybe_crash(self, effect: fx.Effect) -> None:
        """Raise `PowerOff` if a crash is scheduled before this effect."""
        process, name = self.process, type(effect).__name__
        if process.crash_countdown > 0:
            process.crash_countdown -= 1
            crashes = process.crash_countdown == 0
        else:
            crashes = name == process.crash_effect
        if crashes:
            process.crash_countdown = 0
            process.fired["process.crash_at_effect"] += 1
            process.fired[f"crash_before.{name}"] += 1
            raise PowerOff

    def _check(self, *, counted: bool) -> None:
        """Check the core's indexes."""
        state, watch = self._state, self.watch
        commit, log = state.commit, state.log
        if commit != watch.commit:
            watch.committed(commit, by_counting=counted or self.process.leading)
        if not log.first - 1 <= state.applied <= commit <= log.last:
            watch.marks(log.first - 1, state.applied, commit, log.last)

    # Process activity

    def check_sent(self, message: Message) -> None:
        if isinstance(message, PROMISES):
            self.watch.check_sent(message, self.process.image)
            self.oracles.on_transmit(message)

    def synced(self, ticket: int) -> None:
        self.watch.synced(self.process.image)
        if ticket:
            self.oracles.on_synced(ticket)

    def applied(self, index: int, command: bytes | None = None) -> None:
        if not self._unapplied:
            self._replayed = index
        while self._unapplied and self._unapplied[0].index <= index:
            entry = self._unapplied.popleft()
            self.watch.apply((entry,))
            identity, program = self.process.identity, self.process.program
            if entry.kind == EntryKind.VERSION and int(entry.data) > program:
                raise Violation("version", f"{identity} applies version {entry.data!r} but supports only {program}")
            applied = command if entry.index == index else None
            if entry.kind == EntryKind.COMMAND and entry.data != applied and entry.index > self._replayed:
                raise Violation("S8", f"{identity} applies {applied!r} at {entry.index}, expected {entry}")

    # Effects

    def _persist(self, effect: fx.Persist) -> None:
        process = self.process
        if effect.truncate_from is not None:
            process.fired["reached.truncation"] += 1
            if effect.truncate_from > process.image.last or process.unwritten:
                process.fired["reached.truncation_unsynced"] += 1
        self.watch.persist(effect)
        self.oracles.on_write(effect)

    def _switch(self, effect: fx.SwitchToSnapshot) -> None:
        self.watch.switch(effect)
        self.oracles.on_write(effect)
        self._unapplied.clear()

    def _purge(self, effect: fx.PurgeLog) -> None:
        """Count purges that override a follower's retention hold, and check the purge."""
        state, plan, fired = self._state, self.process.plan, self.process.fired
        for follower in state.lead.progress.values():
            if follower.held_since is None or follower.match >= effect.index:
                continue
            if state.now - follower.last_reply_at > plan.silence_seconds:
                fired["reached.hold_silent"] += 1
            elif state.log.appended_bytes - follower.held_since > plan.held_bytes:
                fired["reached.hold_full"] += 1
        self.watch.purge(effect.index, self.process.image)

    def _apply(self, effect: fx.ApplyEntries) -> None:
        self._unapplied.extend(effect.entries)

    def _role(self, effect: fx.ReportRole) -> None:
        process, leads = self.process, effect.role == "leader"
        if leads and not process.leading:
            self.watch.became_leader(effect.term, process.image)
            self.context.note("leads", process.id, effect.term)
        process.leading = self.watch.leading = leads

    def _membership(self, effect: fx.ReportMembership) -> None:
        self.context.note("members", self.process.id, effect.index, int(effect.committed), str(effect.configuration))
        when_joint = self.context.when_joint
        if when_joint is not None and effect.configuration.joint and not effect.committed:
            self.context.when_joint = None
            when_joint()

    def _forgotten(self, effect: fx.ReportForgotten) -> None:
        """Fail, because a member with a rolled-back store never starts here."""
        identity = self.process.identity
        raise Violation("forgotten", f"{identity} wrongly reports that {effect.id} lost entries: {effect}")


_OBSERVERS: Final[dict[type, Callable[[ProcessObserver, Any], None]]] = {
    fx.Persist: ProcessObserver._persist,
    fx.SwitchToSnapshot: ProcessObserver._switch,
    fx.PurgeLog: ProcessObserver._purge,
    fx.ApplyEntries: ProcessObserver._apply,
    fx.ReportRole: ProcessObserver._role,
    fx.ReportMembership: ProcessObserver._membership,
    fx.ReportForgotten: ProcessObserver._forgotten,
}
