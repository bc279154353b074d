"""S22: the cluster version changes at the same log index on all members, and never decreases."""

from __future__ import annotations

from graft.raft.effects import Persist, SwitchToSnapshot
from graft.raft.messages import AppendReply, HeartbeatReply, Message
from graft.raft.records import EntryKind
from tests.simulators.raft.checks.invariants import Identity, Violation
from tests.simulators.raft.process import SimulatedProcess


class VersionOracle:
    """The cluster version oracle.

    `_known` holds (round, max version) from each follower's latest reply; `_checked` is the last valid (commit,
    version).
    """

    def __init__(self, process: SimulatedProcess) -> None:
        self.process = process
        self._term = 0
        self._known: dict[Identity, tuple[int, int]] = {}
        self._checked = (-1, 0)

    def on_receive(self, message: Message) -> None:
        watch = self.process.watch
        if isinstance(message, AppendReply | HeartbeatReply) and message.term == watch.term:
            if self._term != watch.term:
                self._term = watch.term
                self._known.clear()
            member = (message.source, message.incarnation)
            if message.round >= self._known.get(member, (0, 0))[0]:
                self._known[member] = (message.round, message.max_version)

    def on_persist(self, effect: Persist) -> None:
        """Check that every member supports a version that this leader proposes."""
        watch = self.process.watch
        for entry in effect.entries:
            if entry.kind == EntryKind.VERSION and watch.leading and entry.term == watch.term:
                members = [(m.id, m.incarnation) for m in watch.configuration.members]
                known = {
                    member: self._known.get(member, (0, 0))[1] for member in members if member != self.process.identity
                }
                known[self.process.identity] = self.process.program
                if min(known.values()) < int(entry.data):
                    raise Violation(
                        "S22", f"{self.process.identity} proposed version {int(entry.data)}; supported: {known}"
                    )

    def on_switch(self, effect: SwitchToSnapshot) -> None:
        """Check that a snapshot carries the version in effect at its index."""
        meta = effect.meta
        version = self.process.ledger.version_at(meta.index)
        if meta.version != version:
            raise Violation("S22", f"{meta.id} has version {meta.version}, expected {version} at {meta.index}")

    def after_event(self) -> None:
        process = self.process
        state, current = process.raft.state, (process.watch.commit, process.raft.state.version)
        if current == self._checked:
            return
        version = process.ledger.version_at(process.watch.commit)
        if state.version != version:
            text = f"{process.identity} is at version {state.version}"
            raise Violation("S22", f"{text}, expected {version} at commit index {process.watch.commit}")
        if version > process.program:
            raise Violation("S22", f"{process.identity} runs at version {version}, but supports only {process.program}")
        self._checked = current
