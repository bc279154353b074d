"""The complete state of one member, including its pending effects.

The other modules are functions over this record, grouped by concern. That avoids both one huge class (as in etcd) and
one class per role, which would have to copy shared state on every transition.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Concatenate

from graft.raft.config import Config
from graft.raft.effects import DropHeld, Effect, Persist, ReadEntries, ReportRole, Send, Stop
from graft.raft.leadership import Leadership
from graft.raft.log import Log
from graft.raft.messages import Message
from graft.raft.outbox import WAITS, must_wait
from graft.raft.pending import IncomingSnapshot, ReadPurpose, RepairSearch, Transfer, WaitingRead
from graft.raft.records import Configuration, HardState, RecoveredState, SnapshotMeta
from graft.raft.view import View


class RaftState:
    """A member's mutable state. An index or term of 0 means none; times are seconds on the driver's clock."""

    __slots__ = (
        "applied",
        "applied_durable",
        "applying",
        "applying_bytes",
        "applying_sizes",
        "buggify",
        "commit",
        "config",
        "configuration_committed",
        "configurations",
        "effects",
        "election_deadline",
        "entropy",
        "follower_reads",
        "grace_until",
        "handed_over",
        "handover",
        "hard_dirty",
        "id",
        "incarnation",
        "incoming_snapshot",
        "lead",
        "leader",
        "leader_contact",
        "log",
        "next_read",
        "next_read_batch",
        "now",
        "outbox",
        "reading_apply",
        "reads_waiting",
        "recovery_request",
        "repair",
        "reported",
        "role",
        "snapshots",
        "stopped",
        "store_reads",
        "switching",
        "synced",
        "taking_snapshot",
        "term",
        "ticket",
        "version",
        "versions",
        "view",
        "vote",
        "vote_ticket",
        "votes",
    )

    def __init__(
        self,
        config: Config,
        recovered: RecoveredState,
        entropy: Callable[[], int],
        now: float,
        buggify: Callable[[str], bool] | None = None,
    ) -> None:
        hard = recovered.hard_state
        self.config = config
        self.id, self.incarnation = config.id, config.incarnation
        self.entropy = entropy
        self.now = now
        self.buggify = buggify
        self.stopped = ""  # the reason, once stopped

        # Persistent state on all servers (figure 2)
        self.term = hard.term
        self.vote = hard.vote
        self.log = Log(recovered.first, recovered.last, hard.runs, config.max_window_bytes, recovered.corrupt)
        self.configurations: list[tuple[int, Configuration]] = list(hard.configurations)
        self.versions: list[tuple[int, int]] = list(hard.versions)
        self.hard_dirty = False  # changed since the last Persist

        # Volatile state on all servers
        self.role = "follower"
        self.leader: str | None = None  # the current term's leader, if known
        # Last index committed, passed to the state machine, applied, and durably applied
        self.commit = self.applying = self.applied = self.applied_durable = recovered.applied
        self.applying_sizes: deque[tuple[int, int]] = deque()  # (last index, bytes) of unapplied batches
        self.applying_bytes = 0
        self.reading_apply = False
        self.view = View(*self.configurations[-1], config.id, config.incarnation)
        self.configuration_committed = recovered.applied  # configurations up to here were reported as committed
        self.version = next(v for i, v in reversed(self.versions) if i <= recovered.applied)

        # Elections
        self.election_deadline = now
        self.leader_contact = float("-inf")  # last message from a leader, which starts the promise not to vote
        self.grace_until = float("-inf")  # with lease reads, a restarted member does not vote before this
        self.votes: dict[str, bool] = {}
        self.handed_over: tuple[int, str | None] = (0, None)  # (term, previous leader) of the last transfer here
        self.vote_ticket = 0  # the write that holds this member's vote for itself
        self.lead = Leadership(now)
        self.handover: Transfer | None = None  # a transfer whose outcome this former leader awaits
        self.recovery_request: tuple[int, int] | None = None  # (request, index)

        # Writes and reads
        self.ticket = 0  # last write issued
        self.synced = 0  # last write synced
        self.next_read = 0
        self.store_reads: dict[int, ReadPurpose] = {}
        self.reads_waiting: list[WaitingRead] = []  # not yet in a round
        self.follower_reads: dict[int, tuple[tuple[int, ...], float]] = {}  # batch -> (requests, timeout start)
        self.next_read_batch = entropy()  # random, so that replies to a previous process do not match

        # Snapshots and repair
        self.snapshots: list[SnapshotMeta] = []  # exported snapshots, oldest first
        self.taking_snapshot: int | None = None  # `at_least` of the pending TakeSnapshot
        self.switching = 0  # ticket of the last SwitchToSnapshot
        self.incoming_snapshot: IncomingSnapshot | None = None
        self.repair: RepairSearch | None = None

        # Output of the current call
        self.effects: list[Effect] = []
        self.outbox: list[Message] = []
        self.reported: tuple[str, int, str | None] = (self.role, self.term, self.leader)

    def emit(self, effect: Effect) -> None:
        self.effects.append(effect)

    def send[**P](
        self, target: str, kind: Callable[Concatenate[str, str, int, int, P], Message], *args: P.args, **body: P.kwargs
    ) -> None:
        """Queue a message in the current term, filling in its envelope. It is emitted when the current call ends.

        Pass fields by keyword, except for appends, heartbeats and their replies, where keywords would double the cost.
        """
        self.outbox.append(kind(self.id, target, self.incarnation, self.term, *args, **body))

    def send_with_term[**P](
        self,
        term: int,
        target: str,
        kind: Callable[Concatenate[str, str, int, int, P], Message],
        *args: P.args,
        **body: P.kwargs,
    ) -> None:
        """Queue a message with an explicit term, as needed for pre-votes."""
        self.outbox.append(kind(self.id, target, self.incarnation, term, *args, **body))

    def should_inject(self, point: str) -> bool:
        """Return whether the simulator forces the rare but legal behaviour that `point` names."""
        return self.buggify is not None and self.buggify(point)

    def stop(self, reason: str) -> None:
        self.stopped = reason
        self.effects.append(Stop(reason))

    def set_term(self, term: int) -> None:
        """Advance to a later term, clearing the vote and dropping held messages from earlier terms."""
        assert term > self.term, (term, self.term)
        self.term = term
        self.vote = None
        self.vote_ticket = 0
        self.leader = None
        self.hard_dirty = True
        self.outbox = [message for message in self.outbox if type(message) not in WAITS]
        self.effects.append(DropHeld())

    def hard_state(self) -> HardState:
        return HardState(self.term, self.vote, self.log.runs(), tuple(self.configurations), tuple(self.versions))

    def next_ticket(self) -> int:
        self.ticket += 1
        if self.hard_dirty and self.vote == self.id and self.vote_ticket == 0:
            self.vote_ticket = self.ticket
        self.hard_dirty = False
        self.log.runs_changed = False
        return self.ticket

    def emit_write(self) -> None:
        """Emit a single `Persist` for all changes made during this call."""
        log = self.log
        if not (
            self.hard_dirty
            or log.submitted != log.last
            or log.runs_changed
            or log.truncated_from is not None
            or log.repaired
        ):
            return
        hard = self.hard_state() if self.hard_dirty or log.runs_changed else None
        ticket = self.next_ticket()
        repaired = tuple(log.repaired)
        if repaired:
            log.repairing.update((entry.index, ticket) for entry in repaired)
            log.repaired.clear()
        entries = log.take_unwritten(ticket)
        self.effects.append(Persist(ticket, entries, log.truncated_from, hard, repaired))
        log.truncated_from = None

    def emit_read(self, kind: str, first: int, last: int, max_bytes: int, id: str = "") -> int:
        """Emit a `ReadEntries` and return its number."""
        assert self.log.first <= first <= last <= self.log.durable, (first, last, self.log.first, self.log.durable)
        self.next_read += 1
        if self.should_inject("read.short"):
            max_bytes = 1
        self.store_reads[self.next_read] = ReadPurpose(kind, first, last, id, self.log.reversions)
        self.effects.append(ReadEntries(self.next_read, first, last, max_bytes))
        return self.next_read

    def emit_sends(self) -> None:
        """Emit queued messages, holding those that vouch for durable state until the last write (see `outbox`)."""
        last = self.ticket if self.ticket > self.synced else 0
        log, effects = self.log, self.effects
        for message in self.outbox:
            effects.append(Send(message, last if last and must_wait(log, message) else 0))
        self.outbox.clear()

    def report_role(self) -> None:
        self.reported = (self.role, self.term, self.leader)
        self.effects.append(ReportRole(*self.reported))
