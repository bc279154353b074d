"""The sans-IO half of the Raft driver, which sequences one member's writes, messages and applies.

`RaftDriver` performs its I/O with Trio, and the simulator with an event heap and a faulty disk, so both run the same
code. A driver does three things:

* Queue input with `receive`, `propose`, `read`, `request` or `post`, and call `poll` then and at each deadline.
* Execute the returned actions immediately and in order.
* Do deferred work when convenient: call `apply_some`, or write a batch from `log_lane.begin` or `state_lane.begin` and
  report back with `log_synced`, `state_synced` or `WriteLane.fail`. The lanes may write concurrently.

Invariants:

1. Actions precede deferred work, so a leader replicates entries while its own disk syncs.
2. The log writes one batch at a time, containing everything queued. Messages that depend on it wait for `log_synced`.
3. The stored state is never ahead of the stored log. The in-memory state may be ahead of both.
4. Nothing is applied during a snapshot switch.
5. A failed write stops the member, unless the disk is merely full.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from typing import Any, Final

from graft import raft
from graft.errors import StoreCorrupt
from graft.interfaces import Clock, Entropy, Snapshots, Store
from graft.raft import effects as fx
from graft.raft import events as ev
from graft.raft.driver.actions import Action, BlockingCall, ReportStarved, SendMessages
from graft.raft.driver.applier import MAX_SLICE_ENTRIES, Applier
from graft.raft.driver.hard_state import from_stored
from graft.raft.driver.lanes import LogLane, StateLane
from graft.raft.driver.loop_lag import LagMonitor
from graft.raft.driver.overlay import Overlay
from graft.raft.driver.proposals import (
    ErrorCallback,
    Merge,
    Proposal,
    Proposals,
    ResultCallback,
    rejection_error,
    stopping_error,
)
from graft.raft.driver.requests import Requests, StateRead
from graft.raft.driver.snapshots import SnapshotJobs
from graft.raft.driver.state_machine import StateMachine
from graft.raft.driver.writes import WriteQueue
from graft.raft.messages import Message

MAX_INBOX: Final = 4096  # further messages are dropped, which Raft tolerates
MAX_EVENTS: Final = 256  # per call to the core


def read_entries(store: Store, effect: fx.ReadEntries) -> ev.EntriesRead:
    """Read the requested entries. The result may be short if the log was purged or truncated in the meantime."""
    try:
        entries = store.entries(effect.first, effect.last, effect.max_bytes)
    except StoreCorrupt:
        return _read_until_corrupt(store, effect)
    if entries and entries[0].index != effect.first:
        entries = []
    return ev.EntriesRead(effect.read, tuple(map(from_stored, entries)))


def _read_until_corrupt(store: Store, effect: fx.ReadEntries) -> ev.EntriesRead:
    """Read entries one at a time, returning those before the first corrupt one."""
    entries: list[raft.Entry] = []
    size = 0
    for index in range(effect.first, effect.last + 1):
        try:
            entries.extend(map(from_stored, store.entries(index, index)))
        except StoreCorrupt:
            return ev.EntriesRead(effect.read, tuple(entries), corrupt=index)
        size += len(entries[-1].data) if entries else 0
        if size > effect.max_bytes:
            break
    return ev.EntriesRead(effect.read, tuple(entries))


class Replica:
    """One member's copy of the log and state. It reads `store`, but leaves writing to the driver.

    Without `snapshots`, none are exported or installed. `entropy` generates snapshot ids, and the `poll` argument may
    raise to abort an export. With `waits_for_space`, a full disk is not fatal.
    """

    def __init__(
        self,
        core: raft.Raft,
        store: Store,
        machine: StateMachine,
        clock: Clock,
        *,
        snapshots: Snapshots | None,
        entropy: Entropy,
        poll: Callable[[], None] = lambda: None,
        waits_for_space: bool = True,
    ) -> None:
        self.core, self._store, self._machine, self._clock = core, store, machine, clock
        config, applied = core.state.config, store.bounds().applied
        self.overlay = Overlay()
        self._applier = Applier(machine, self.overlay, clock, applied)
        writes = WriteQueue()
        self.state_lane = StateLane(writes, self._applier, self.overlay, waits_for_space=waits_for_space)
        self.log_lane = LogLane(store, writes, self.state_lane, config.incarnation, waits_for_space=waits_for_space)
        self._proposals = Proposals(config.max_entry_bytes)
        self._requests = Requests(self.post, clock, applied)
        self._actions: list[Action] = []
        self._snapshots = SnapshotJobs(
            store, snapshots, entropy, self.state_lane, self.post, self._actions.append, poll
        )
        self.lag_monitor = LagMonitor(clock, config.election_timeout_seconds)
        self._inbox: deque[ev.Event] = deque()
        self._outbox: list[Message] = []
        self._is_closing = False
        self.is_leader = False
        self.admission_check: Callable[[Any], Exception | None] = lambda command: None
        self.merge: Merge = lambda proposals, max_entry_bytes: proposals

    @property
    def applied(self) -> int:
        return self._applier.applied

    @property
    def is_sole_voter(self) -> bool:
        return self.core.state.view.is_only_voter

    def post(self, event: ev.Event) -> None:
        """Queue an event for the next poll."""
        self._inbox.append(event)

    def receive(self, messages: Sequence[Message]) -> None:
        """Queue messages from peers, dropping any that overflow the inbox."""
        capacity = MAX_INBOX - len(self._inbox)
        if len(messages) > capacity:
            messages = messages[: max(0, capacity)]
        self._inbox.extend(map(ev.MessageReceived, messages))

    def propose(self, command: Any, done: ResultCallback | None = None, rejected: ErrorCallback | None = None) -> None:
        """Queue a command without blocking.

        Once it is applied, `done` receives the state machine's result. Otherwise `rejected` receives an error, which
        names the leader if that is another member. Proposals without `rejected` are internal and always accepted.
        """
        data = self._machine.encode(command)
        if (
            rejected is not None
            and (error := self._admission_error(len(data)) or self.admission_check(command)) is not None
        ):
            rejected(error)
            return
        self._proposals.check_size(len(data))
        self._proposals.add(Proposal(command, data, done, rejected))

    def _admission_error(self, size: int) -> Exception | None:
        if self._is_closing:
            return stopping_error()
        if not self.is_leader and not self.is_sole_voter:
            return rejection_error("not_leader", self.core.state.leader)
        return self._proposals.admission_error(size)

    def read(self, read: StateRead) -> None:
        self._requests.read(read)

    def request(self, event: Callable[[int], ev.Event], done: Callable[[None], None], rejected: ErrorCallback) -> None:
        """Submit an administrative request. `event` builds its event from a request number."""
        self._requests.submit(event, done, rejected)

    def when_applied(self, index: int, reached: Callable[[], None], rejected: ErrorCallback) -> None:
        self._requests.when_applied(index, reached, rejected)

    def start(self) -> list[Action]:
        """Start the replica. A sole voter campaigns immediately."""
        self._snapshots.start()
        return self.run_core([ev.CampaignRequested()] if self.is_sole_voter else [])

    def poll(self) -> list[Action]:
        """Feed queued events, proposals and any expired deadline to the core."""
        events = self._take_events()
        if lag := self.lag_monitor.take():
            events.insert(0, ev.Starved(lag))
            self._actions.append(ReportStarved(lag))
        deadline = self.core.next_deadline()
        if deadline is not None and deadline <= self._clock.monotonic():
            events.append(ev.DeadlinePassed())
            self._proposals.is_stalled = False
        if self._can_propose:
            events += self._proposals.take(MAX_SLICE_ENTRIES, self.merge)
        return self.run_core(events)

    def _take_events(self) -> list[ev.Event]:
        inbox = self._inbox
        if len(inbox) > MAX_EVENTS:
            return [inbox.popleft() for _ in range(MAX_EVENTS)]
        events = list(inbox)
        inbox.clear()
        return events

    @property
    def _can_propose(self) -> bool:
        """True if proposals can be submitted. A sole voter batches them during a sync; others replicate at once."""
        return (
            self.is_leader
            and bool(self._proposals)
            and not (self.is_sole_voter and self.log_lane.in_flight is not None)
        )

    @property
    def has_more(self) -> bool:
        """True if another poll has work to do."""
        return bool(self._inbox) or bool(self._actions) or self._can_propose

    def run_core(self, events: Sequence[ev.Event]) -> list[Action]:
        """Run the core until it is quiescent, and return the resulting actions."""
        while events:
            responses: list[ev.Event] = []
            for effect in self.core.handle_many(events, self._clock.monotonic()):
                response = _HANDLERS[type(effect)](self, effect)
                if response is not None:
                    responses.append(response)
            events = responses
        if self._outbox:  # one action, so that each peer receives a single batch
            self._actions.append(SendMessages(self._outbox))
            self._outbox = []
        actions = self._actions.copy()
        self._actions.clear()
        return actions

    def log_synced(self) -> list[Action]:
        """Complete the pending log batch, which is now durable."""
        transaction = self.log_lane.finish()
        if transaction.switch is not None:
            self._applier.finish_switch(transaction.applied)
            self._snapshots.finish_switch()
            self._proposals.on_snapshot(transaction.applied)
            self._requests.on_applied(transaction.applied)
        self._outbox += self.log_lane.writes.mark_synced(transaction.ticket)
        return self.run_core([ev.Persisted(transaction.ticket, transaction.applied)] if transaction.ticket else [])

    def state_synced(self) -> list[Action]:
        """Complete the pending state batch, which is now durable."""
        transaction = self.state_lane.finish()
        if transaction.synced is not None:
            transaction.synced()
            return self.run_core([])
        # After a replay the state may be ahead of the core, so report only what the core has delivered.
        return self.run_core([ev.Persisted(0, min(transaction.applied, self._applier.delivered))])

    def replay(self) -> None:
        """Restore a sole voter's state by applying its remaining log, without dispatching effects.

        With several voters this does nothing, because the tail of the log may never commit.
        """
        if self.is_sole_voter:
            self._applier.replay(self._store, self.core.state.log.last)

    @property
    def can_apply(self) -> bool:
        return self._applier.is_ready

    def apply_some(self) -> list[Action]:
        """Apply a slice of committed entries, dispatch their effects, and notify their proposers."""
        if not self._applier.is_ready:
            return []
        self._applier.apply_slice(self._proposals)
        self._requests.on_applied(self._applier.applied)
        events: list[ev.Event] = [ev.EntriesApplied(self._applier.delivered)]
        if self._can_propose and not self.is_sole_voter:  # follow-up proposals carry the new commit index
            events += self._proposals.take(MAX_SLICE_ENTRIES, self.merge)
        return self.run_core(events)

    def stop(self) -> None:
        """Reject all pending and future requests."""
        self._is_closing = True
        self._requests.stop()
        self._proposals.reject_clients()
        self._snapshots.stop()
        self.state_lane.stop()

    # Effect handlers

    def _persist(self, effect: fx.Persist) -> None:
        self.log_lane.writes.enqueue(effect)

    def _switch(self, effect: fx.SwitchToSnapshot) -> None:
        self._applier.hold()
        self.log_lane.writes.enqueue(effect)
        self._snapshots.stage(effect.meta)

    def _send(self, effect: fx.Send) -> None:
        if not self.log_lane.writes.hold(effect.message, effect.after):
            self._outbox.append(effect.message)

    def _drop_held(self, effect: fx.DropHeld) -> None:
        self.log_lane.writes.drop_held()

    def _purge(self, effect: fx.PurgeLog) -> None:
        self.log_lane.writes.purge_to = max(self.log_lane.writes.purge_to, effect.index)

    def _read(self, effect: fx.ReadEntries) -> ev.Event | None:
        """Read entries in a thread, so that a slow disk cannot delay heartbeats. A sole voter reads inline."""
        if self.is_sole_voter:
            return read_entries(self._store, effect)
        self._actions.append(BlockingCall(lambda: read_entries(self._store, effect), self.post, _raise))
        return None

    def _apply_later(self, effect: fx.ApplyEntries) -> None:
        self._applier.add(effect.entries)

    def _take_snapshot(self, effect: fx.TakeSnapshot) -> ev.Event | None:
        if self._applier.delivered < self._applier.applied:
            return ev.SnapshotFailed("", "the state was replayed, and is ahead of the core")  # the core retries
        self._snapshots.submit(effect)
        return None

    def _submit_snapshot_job(self, effect: fx.DropSnapshot | fx.ReadChunk | fx.WriteChunk) -> None:
        self._snapshots.submit(effect)

    def _accept_proposal(self, effect: fx.AcceptProposal) -> None:
        self._proposals.on_accepted(effect)

    def _reject_proposal(self, effect: fx.RefuseProposal) -> None:
        self._proposals.on_rejected(effect)

    def _answer_reads(self, effect: fx.AnswerRead | fx.RefuseRead) -> None:
        for request in effect.requests:
            self._requests.resolve(request, effect)

    def _answer_request(self, effect: fx.AnswerRequest) -> None:
        self._requests.resolve(effect.request, effect)

    def _report_role(self, effect: fx.ReportRole) -> None:
        was_leader, self.is_leader = self.is_leader, effect.role == "leader"
        self._proposals.is_stalled = False
        if was_leader and not self.is_leader:
            self._proposals.on_step_down(effect.leader)
        self._actions.append(effect)

    def _forward(self, effect: fx.ReportForgotten | fx.Stop) -> None:
        self._actions.append(effect)

    def _ignore(self, effect: fx.ReportMembership) -> None:
        """Ignore the report; `status` exposes the membership."""


def _raise(error: Exception) -> None:
    raise error


_HANDLERS: Final[dict[type, Callable[[Replica, Any], ev.Event | None]]] = {
    fx.Persist: Replica._persist,
    fx.Send: Replica._send,
    fx.DropHeld: Replica._drop_held,
    fx.ReadEntries: Replica._read,
    fx.ApplyEntries: Replica._apply_later,
    fx.TakeSnapshot: Replica._take_snapshot,
    fx.DropSnapshot: Replica._submit_snapshot_job,
    fx.ReadChunk: Replica._submit_snapshot_job,
    fx.WriteChunk: Replica._submit_snapshot_job,
    fx.SwitchToSnapshot: Replica._switch,
    fx.PurgeLog: Replica._purge,
    fx.AcceptProposal: Replica._accept_proposal,
    fx.RefuseProposal: Replica._reject_proposal,
    fx.AnswerRead: Replica._answer_reads,
    fx.RefuseRead: Replica._answer_reads,
    fx.AnswerRequest: Replica._answer_request,
    fx.ReportRole: Replica._report_role,
    fx.ReportMembership: Replica._ignore,
    fx.ReportForgotten: Replica._forward,
    fx.Stop: Replica._forward,
}
