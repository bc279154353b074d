"""The half of the driver that does no I/O: one member's copy of the log and the state.

`graft.raft` decides what to write, send and apply. The replica knows in which order that happens, and what waits for
what. A *pump* around it does the I/O: it brings events in, carries orders out, writes transactions and finds time for
applying. There are two pumps. `driver.RaftDriver` uses Trio; the simulator (`graft.sim`) uses a heap of events and a
disk that fails. So the code that is simulated is the code that is shipped.

===================== ==================================================================================================
events in             `receive`, `propose`, `read`, `request`, `post`, and the time (`next_deadline`). Then `look`.
orders out            what `look`, `apply_some` and `synced` return (`orders`): carried out at once, in order
work, when it suits   `log_turns.begin`: a turn for the store, then `log_synced`, or `log_turns.failed`
                      `state_turns.begin`, `state_synced`, `state_turns.failed`: the same, at the same time
                      `apply_some`: a slice of the entries that are committed (`can_apply`)
===================== ==================================================================================================

The rules:

1. Orders come before work. Messages may leave before the turn of the same look is written: so a leader's entries are on
   their way while its own disk syncs.
2. One turn of the log at a time, with everything that is queued (`turns`). A message that promises something in a turn
   is among the orders of `log_synced`, never earlier (`writes`).
3. The stored state is never ahead of the stored log. The state in memory may be ahead of both.
4. Nothing is applied while a switch to a snapshot is under way (`applying`).
5. A failed turn ends the member, unless the disk is only full (`Lane.failed`).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from typing import Any, Final

from graft import raft
from graft.interfaces import Clock, Entropy, Snapshots, Store
from graft.raft import effects as fx
from graft.raft import events as ev
from graft.raft.messages import Message
from graft.raft_driver.applying import MAX_SLICE_ENTRIES, Applier
from graft.raft_driver.lateness import Lateness
from graft.raft_driver.orders import BlockingCall, Order, ReportStarved, SendMessages
from graft.raft_driver.overlay import Overlay
from graft.raft_driver.proposals import Done, Proposal, Proposals, Refused, not_taken, stopping
from graft.raft_driver.reading import read_entries
from graft.raft_driver.requests import Requests, StateRead
from graft.raft_driver.snapshots import SnapshotJobs
from graft.raft_driver.state_machine import StateMachine
from graft.raft_driver.turns import LogTurns, StateTurns
from graft.raft_driver.writes import Writes

MAX_INBOX: Final = 4096  # messages that wait for a look; more are dropped, which Raft allows
MAX_EVENTS: Final = 256  # that the core is told at once


class Replica:
    """See above. `store` is only read here. Without `snapshots` none are exported or installed; `entropy` draws their
    names, and `poll()` may raise to abort an export. `waits_for_room`: a full disk does not end this member.

    `overlay` holds the newest state changes that are not in the store yet: read it before the store.
    `objection` may refuse a client's command before it is proposed.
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
        waits_for_room: bool = True,
    ) -> None:
        self.core, self._store, self._machine, self._clock = core, store, machine, clock
        config, applied = core.state.config, store.bounds().applied
        self.overlay = Overlay()
        self._applier = Applier(machine, self.overlay, clock, applied)
        writes = Writes()
        self.state_turns = StateTurns(writes, self._applier, self.overlay, waits_for_room=waits_for_room)
        self.log_turns = LogTurns(store, writes, self.state_turns, config.incarnation, waits_for_room=waits_for_room)
        self._proposals = Proposals(config.max_entry_bytes)
        self._requests = Requests(self.post, clock, applied)
        self._orders: list[Order] = []
        self._snapshots = SnapshotJobs(
            store, snapshots, entropy, self.state_turns, self.post, self._orders.append, poll
        )
        self.lateness = Lateness(clock, config.election_timeout_seconds)
        self._inbox: deque[ev.Event] = deque()
        self._outbox: list[Message] = []
        self._is_closing = False
        self.leads = False
        self.objection: Callable[[Any], Exception | None] = lambda command: None

    @property
    def applied(self) -> int:
        """The state covers the log up to this index."""
        return self._applier.applied

    @property
    def is_alone(self) -> bool:
        """Whether this member is the only voter."""
        return self.core.state.view.is_only_voter

    # Events in

    def post(self, event: ev.Event) -> None:
        """Queue an event for the core, for the next look."""
        self._inbox.append(event)

    def receive(self, messages: Sequence[Message]) -> None:
        """Queue messages of other members."""
        room = MAX_INBOX - len(self._inbox)
        if len(messages) > room:
            messages = messages[: max(0, room)]
        self._inbox.extend(map(ev.MessageReceived, messages))

    def propose(self, command: Any, done: Done | None = None, refused: Refused | None = None) -> None:
        """Never blocks. `done(result)` is called after the command was applied, with what the state machine returned
        for it; or `refused(error)` with a `Rejected`. Proposals without `refused` are the member's own, and are always
        taken.

        A client's proposal is refused with the leader as a hint when another member leads.
        """
        data = self._machine.encode(command)
        if refused is not None and (error := self._refusal(len(data)) or self.objection(command)) is not None:
            refused(error)
            return
        self._proposals.check_size(len(data))
        self._proposals.add(Proposal(command, data, done, refused))

    def _refusal(self, size: int) -> Exception | None:
        if self._is_closing:
            return stopping()
        if not self.leads and not self.is_alone:
            return not_taken("not_leader", self.core.state.leader)
        return self._proposals.objection(size)

    def read(self, read: StateRead) -> None:
        self._requests.read(read)

    def request(self, event: Callable[[int], ev.Event], done: Callable[[None], None], refused: Refused) -> None:
        """Ask for a change of membership, a transfer, a version or a recovery. `event(number)` makes the event."""
        self._requests.order(event, done, refused)

    def when_applied(self, index: int, reached: Callable[[], None], refused: Refused) -> None:
        self._requests.when_applied(index, reached, refused)

    # Orders out

    def start(self) -> list[Order]:
        """Begin. The only voter stands for election at once: there is nobody to wait for."""
        self._snapshots.start()
        return self.tell([ev.CampaignRequested()] if self.is_alone else [])

    def look(self) -> list[Order]:
        """Tell the core what arrived, what was proposed, and whether its deadline has passed."""
        events = self._take_events()
        if late := self.lateness.take():
            events.insert(0, ev.Starved(late))
            self._orders.append(ReportStarved(late))
        deadline = self.core.next_deadline()
        if deadline is not None and deadline <= self._clock.monotonic():
            events.append(ev.DeadlinePassed())
            self._proposals.is_stalled = False
        if self._takes_proposals:
            events += self._proposals.take(MAX_SLICE_ENTRIES)
        return self.tell(events)

    def _take_events(self) -> list[ev.Event]:
        """What arrived, at most `MAX_EVENTS`."""
        inbox = self._inbox
        if len(inbox) > MAX_EVENTS:
            return [inbox.popleft() for _ in range(MAX_EVENTS)]
        events = list(inbox)
        inbox.clear()
        return events

    @property
    def _takes_proposals(self) -> bool:
        """In a cluster of one they gather while the disk syncs. Otherwise the other members can work on them
        meanwhile."""
        return self.leads and bool(self._proposals) and not (self.is_alone and self.log_turns.under_way is not None)

    @property
    def has_more(self) -> bool:
        """Whether another look has something to do now."""
        return bool(self._inbox) or bool(self._orders) or self._takes_proposals

    def tell(self, events: Sequence[ev.Event]) -> list[Order]:
        """Tell the core, and carry out its effects, until nothing more follows. Returns what is left for the pump."""
        while events:
            answers: list[ev.Event] = []
            for effect in self.core.handle_many(events, self._clock.monotonic()):
                answer = _DO[type(effect)](self, effect)
                if answer is not None:
                    answers.append(answer)
            events = answers
        if self._outbox:  # all at once, so that each peer gets it in one piece
            self._orders.append(SendMessages(self._outbox))
            self._outbox = []
        orders = self._orders.copy()
        self._orders.clear()
        return orders

    # Work: the disk

    def log_synced(self) -> list[Order]:
        """The turn of the log that is under way is on the disk."""
        done = self.log_turns.finish()
        if done.switch is not None:
            self._applier.switched(done.applied)
            self._snapshots.switched()
            self._proposals.skipped_to(done.applied)
            self._requests.applied(done.applied)
        self._outbox += self.log_turns.writes.synced(done.ticket)
        return self.tell([ev.Persisted(done.ticket, done.applied)] if done.ticket else [])

    def state_synced(self) -> list[Order]:
        """The turn of the state that is under way is on the disk."""
        done = self.state_turns.finish()
        if done.synced is not None:
            done.synced()
            return self.tell([])
        # A replay may be ahead of what the core has handed out; it is told only of that.
        return self.tell([ev.Persisted(0, min(done.applied, self._applier.handed))])

    # Work: the state

    def replay(self) -> None:
        """Apply the entries behind the stored state, if this member is the only voter; else do nothing.

        With one voter everything in its log is committed. Effects are not carried out. Afterwards the state is what it
        was before the last process ended. With more voters the end of the log may never be
        committed, so nothing is applied before Raft says so.
        """
        if self.is_alone:
            self._applier.replay(self._store, self.core.state.log.last)

    @property
    def can_apply(self) -> bool:
        return self._applier.is_ready

    def apply_some(self) -> list[Order]:
        """Apply a slice of the committed entries, carry out their effects, and answer those who proposed them."""
        if not self._applier.is_ready:
            return []
        results, answers = self._applier.apply_slice(self._proposals)
        self._machine.dispatch(results)
        for done, applied in answers:
            done(applied)
        self._requests.applied(self._applier.applied)
        events: list[ev.Event] = [ev.EntriesApplied(self._applier.handed)]
        if self._takes_proposals and not self.is_alone:  # what follows from them leaves with the news of the commit
            events += self._proposals.take(MAX_SLICE_ENTRIES)
        return self.tell(events)

    # The end

    def stop(self) -> None:
        """Refuse everything that waits and everything new: this process stops."""
        self._is_closing = True
        self._requests.stop()
        self._proposals.refuse_clients()
        self._snapshots.stop()
        self.state_turns.stop()

    # What the core says

    def _persist(self, effect: fx.Persist) -> None:
        self.log_turns.writes.order(effect)

    def _switch(self, effect: fx.SwitchToSnapshot) -> None:
        """The snapshot covers the entries that wait to be applied. Later ones wait for the switch."""
        self._applier.hold()
        self.log_turns.writes.order(effect)
        self._snapshots.stage(effect.meta)

    def _send(self, effect: fx.Send) -> None:
        if not self.log_turns.writes.hold(effect.message, effect.after):
            self._outbox.append(effect.message)

    def _drop_held(self, effect: fx.DropHeld) -> None:
        self.log_turns.writes.drop_held()

    def _purge(self, effect: fx.PurgeLog) -> None:
        self.log_turns.writes.purge_to = max(self.log_turns.writes.purge_to, effect.index)

    def _read(self, effect: fx.ReadEntries) -> ev.Event | None:
        """In a cluster a slow disk must not delay heartbeats. A cluster of one has none, and reads at once."""
        if self.is_alone:
            return read_entries(self._store, effect)
        self._orders.append(BlockingCall(lambda: read_entries(self._store, effect), self.post, _raise))
        return None

    def _apply_later(self, effect: fx.ApplyEntries) -> None:
        self._applier.add(effect.entries)

    def _take_snapshot(self, effect: fx.TakeSnapshot) -> ev.Event | None:
        if self._applier.handed < self._applier.applied:
            return ev.SnapshotFailed("", "the state was replayed, and is ahead of the core")  # which asks again
        self._snapshots.order(effect)
        return None

    def _order_snapshot(self, effect: fx.DropSnapshot | fx.ReadChunk | fx.WriteChunk) -> None:
        self._snapshots.order(effect)

    def _accepted(self, effect: fx.AcceptProposal) -> None:
        self._proposals.accepted(effect)

    def _refused(self, effect: fx.RefuseProposal) -> None:
        self._proposals.refused(effect)

    def _answer_reads(self, effect: fx.AnswerRead | fx.RefuseRead) -> None:
        for request in effect.requests:
            self._requests.answer(request, effect)

    def _answer_request(self, effect: fx.AnswerRequest) -> None:
        self._requests.answer(effect.request, effect)

    def _report_role(self, effect: fx.ReportRole) -> None:
        led, self.leads = self.leads, effect.role == "leader"
        self._proposals.is_stalled = False
        if led and not self.leads:
            self._proposals.deposed(effect.leader)
        self._orders.append(effect)

    def _pass_on(self, effect: fx.ReportForgotten | fx.Stop) -> None:
        self._orders.append(effect)

    def _nothing(self, effect: fx.ReportMembership) -> None:
        """Not reported: `status` shows it."""


def _raise(error: Exception) -> None:
    raise error


_DO: Final[dict[type, Callable[[Replica, Any], ev.Event | None]]] = {
    fx.Persist: Replica._persist,
    fx.Send: Replica._send,
    fx.DropHeld: Replica._drop_held,
    fx.ReadEntries: Replica._read,
    fx.ApplyEntries: Replica._apply_later,
    fx.TakeSnapshot: Replica._take_snapshot,
    fx.DropSnapshot: Replica._order_snapshot,
    fx.ReadChunk: Replica._order_snapshot,
    fx.WriteChunk: Replica._order_snapshot,
    fx.SwitchToSnapshot: Replica._switch,
    fx.PurgeLog: Replica._purge,
    fx.AcceptProposal: Replica._accepted,
    fx.RefuseProposal: Replica._refused,
    fx.AnswerRead: Replica._answer_reads,
    fx.RefuseRead: Replica._answer_reads,
    fx.AnswerRequest: Replica._answer_request,
    fx.ReportRole: Replica._report_role,
    fx.ReportMembership: Replica._nothing,
    fx.ReportForgotten: Replica._pass_on,
    fx.Stop: Replica._pass_on,
}
