"""S24: log compaction follows the policy in `graft.raft.replication.retention`.

* The last `retain` durably applied entries are retained, and purges happen in steps.
* A follower that needs a snapshot holds the log after it until it has caught up.
* A hold lapses while the follower is unresponsive, or once the log has outgrown the hold limit.
* A requested purge leaves what any responsive follower needs, unless it is forced.
* A snapshot file exists for as long as it is being sent.
"""

from __future__ import annotations

from collections.abc import Iterator

from graft.raft import events as ev
from graft.raft.effects import DropSnapshot, Persist, PurgeLog
from graft.raft.log import OVERHEAD_BYTES
from graft.raft.replication.progress import Progress
from tests.simulators.raft.checks.invariants import Violation
from tests.simulators.raft.process import SimulatedProcess


class RetentionOracle:
    """The retention oracle.

    `_held` maps a follower to `appended_bytes` at the start of its hold. `_purged` is the current event's purge index,
    and `_expected` the one predicted from the state before it.
    """

    def __init__(self, process: SimulatedProcess) -> None:
        self.process = process
        self.appended_bytes = 0
        self._held: dict[Progress, int] = {}  # not keyed by id, which a replacement member may reuse
        self._applied = process.image.applied
        self._first = self._purged = self._expected = self._appended_before = 0
        self._advanced = False  # the durable applied index advanced

    def on_persist(self, effect: Persist) -> None:
        self.appended_bytes += sum(len(entry.data) + OVERHEAD_BYTES for entry in effect.entries)

    def before_event(self, event: ev.Event) -> None:
        self._first = self.process.raft.state.log.first
        self._appended_before = self.appended_bytes
        self._purged = self._expected = 0
        self._advanced = False
        if type(event) is ev.CompactionRequested:
            self._expected = min(event.index, self._applied)
            if not event.force:
                self._expected = min([self._expected, *self._resume_points()])
        elif type(event) is ev.Persisted and event.applied > self._applied:
            self._applied, self._advanced = event.applied, True
            self._expected = self._expected_purge()

    def on_purge(self, effect: PurgeLog) -> None:
        self._purged = effect.index

    def on_drop_snapshot(self, effect: DropSnapshot) -> None:
        for progress in self.process.raft.state.lead.progress.values():
            if progress.snapshot is not None and progress.snapshot.id == effect.id:
                raise Violation("S24", f"{self.process.identity} dropped {effect.id} while sending it to {progress.id}")

    def after_event(self, event: ev.Event) -> None:
        matches = self._purged == self._in_log(self._expected)
        if not matches and type(event) is ev.Persisted:
            # The same event may have ended a follower's membership, or its leader's term.
            matches = self._purged == self._in_log(self._expected_purge())
        if not matches:
            text = f"{self.process.identity} purged its log up to {self._purged}, expected {self._expected}"
            raise Violation("S24", f"{text}; first index was {self._first}, applied index is {self._applied}")
        if type(event) is ev.Persisted and event.applied == self.process.raft.state.applied_durable:
            self._check_configurations()
        self._update_holds()

    def _check_configurations(self) -> None:
        """Check that only one applied configuration is retained, unless a snapshot is being taken."""
        state = self.process.raft.state
        covered = sum(index <= state.applied_durable for index, _ in state.configurations)
        if covered > 1 and state.taking_snapshot is None and self._advanced:
            raise Violation("S24", f"{self.process.identity} retains {covered} applied configurations")

    def _in_log(self, index: int) -> int:
        return index if index >= self._first else 0

    def _update_holds(self) -> None:
        """Update the followers' holds, and check that only a leader retains snapshots."""
        process, state = self.process, self.process.raft.state
        if process.leading:
            for progress in state.lead.progress.values():
                if progress.state != "snapshot":
                    continue
                since = progress.held_since
                if progress not in self._held or (
                    since is not None and self._appended_before <= since <= self.appended_bytes
                ):
                    self._held[progress] = self.appended_bytes if since is None else since  # a new transfer started
            for removed in [
                follower for follower in self._held if state.lead.progress.get(follower.id) is not follower
            ]:
                del self._held[removed]
        elif self._held:
            self._held.clear()
        if state.snapshots and not process.leading:
            raise Violation("S24", f"{process.identity} is not the leader but retains {state.snapshots}")

    def _resume_points(self) -> Iterator[int]:
        """Yield the index after which each responsive follower will continue from the log."""
        state = self.process.raft.state
        for follower in state.lead.progress.values():
            if self.process.now - follower.last_reply_at > self.process.plan.silence_seconds:
                continue
            if follower.snapshot is not None:
                yield follower.snapshot.index
            elif follower.state == "snapshot":
                if state.taking_snapshot is not None:
                    yield state.taking_snapshot
            elif follower.match >= self._first - 1:
                yield follower.match

    def _expected_purge(self) -> int:
        """Return the index up to which the log should be purged now, or 0."""
        plan, state = self.process.plan, self.process.raft.state
        target = self._applied - plan.retain
        if target - self._first + 1 < max(1, plan.retain // 4):
            return 0
        holding = [follower for follower in state.lead.progress.values() if follower in self._held]
        return min([target, *(self._purge_limit(follower, target) for follower in holding)])

    def _purge_limit(self, follower: Progress, target: int) -> int:
        """Return the highest index that this follower's hold allows to be purged."""
        plan, state = self.process.plan, self.process.raft.state
        if self.process.now - follower.last_reply_at > plan.silence_seconds:
            return target
        if self.appended_bytes - self._held[follower] > plan.held_bytes:
            return target
        if follower.state == "snapshot":
            index = state.taking_snapshot if follower.snapshot is None else follower.snapshot.index
            return target if index is None else index
        if follower.match >= target:
            self._held.pop(follower)
        return follower.match if follower.match >= self._first - 1 else target
