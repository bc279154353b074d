"""The entry point of the Raft core: event dispatch and the term checks common to all messages.

Implements Ongaro and Ousterhout, *In Search of an Understandable Consensus Algorithm* (2014), with the extensions from
Ongaro's thesis, *Consensus: Bridging Theory and Practice* (2014).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from graft.raft import election, leader, messages, reads, repair, repair_source, timing, transfer
from graft.raft.config import Config
from graft.raft.effects import AnswerRequest, Effect, RefuseProposal, RefuseRead
from graft.raft.events import (
    CampaignRequested,
    ChunkRead,
    ChunkWritten,
    CompactionRequested,
    CorruptionFound,
    DeadlinePassed,
    EntriesApplied,
    EntriesRead,
    Event,
    MembershipChangeRequested,
    MessageReceived,
    Persisted,
    PersistFailed,
    Proposed,
    QuorumRecoveryRequested,
    ReadRequested,
    SnapshotFailed,
    SnapshotTaken,
    Starved,
    TransferRequested,
    VersionRequested,
)
from graft.raft.membership import configurations, joint_consensus, recovery, versions
from graft.raft.messages import Message, RepairRequest, RequestVote, VoteReply
from graft.raft.pending import IncomingSnapshot
from graft.raft.records import Configuration, RaftRecord, RecoveredState
from graft.raft.replication import apply, commit, proposals, receiver, retention, sender, snapshot_install, snapshots
from graft.raft.roles import become_follower
from graft.raft.state import RaftState


class Follower(RaftRecord):
    """A follower's replication status.

    `heard_seconds` is the time since its last reply or, if it never replied, since the leader started tracking it.
    """

    id: str
    state: str
    match: int
    next: int
    inflight: int
    caught_up: bool
    heard_seconds: float


class Status(RaftRecord):
    """A member's status, for operators and metrics. `last_term` is the term of the last log entry."""

    id: str
    role: str
    term: int
    leader: str | None
    vote: str | None
    first: int
    last: int
    last_term: int
    durable: int
    commit: int
    applied: int
    applied_durable: int
    version: int
    configuration: Configuration
    configuration_index: int
    damaged: int
    window_bytes: int
    followers: tuple[Follower, ...]
    stopped: str


class Raft:
    """The consensus state machine of one member.

    `entropy` returns random integers in [0, 2**64), and `now` is monotonic time in seconds. The class is neither
    thread-safe nor reentrant: execute effects after the call returns.

    An AssertionError means that some member violated the protocol. The process must stop; its stored data remains
    valid.
    """

    __slots__ = ("state",)

    def __init__(
        self,
        config: Config,
        recovered: RecoveredState,
        entropy: Callable[[], int],
        now: float,
        buggify: Callable[[str], bool] | None = None,
    ) -> None:
        self.state = s = RaftState(config, recovered, entropy, now, buggify)
        if recovered.staged is not None:
            s.incoming_snapshot = IncomingSnapshot(
                recovered.staged.meta, recovered.staged.offset, recovered.staged.offset
            )
        election.start(s, recovered.restarted)
        repair.start(s)
        versions.check(s)

    def handle(self, event: Event, now: float) -> list[Effect]:
        """Handle one event and return the effects, which the caller must execute in order."""
        s = self.state
        if now > s.now:
            s.now = now
        if s.stopped:
            return _reject_stopped(event) or _take_effects(s)
        HANDLERS[type(event)](s, event)
        return _finish(s)

    def handle_many(self, events: Sequence[Event], now: float) -> list[Effect]:
        """Handle a batch of events, which share one write and, where possible, one message per follower."""
        s = self.state
        if now > s.now:
            s.now = now
        rejections: list[Effect] = []
        for event in events:
            if s.stopped:
                rejections += _reject_stopped(event)
            else:
                HANDLERS[type(event)](s, event)
        return _finish(s) + rejections

    def next_deadline(self) -> float | None:
        """Return when `DeadlinePassed` is next due, or None if the member has stopped."""
        s = self.state
        if s.effects or s.outbox:
            return s.now  # effects from construction are still pending
        if s.stopped:
            return None
        due = s.lead.heartbeat_due if s.role == "leader" else s.election_deadline
        if s.repair is not None and s.repair.due < due:
            due = s.repair.due
        if s.handover is not None and s.handover.deadline < due:
            due = s.handover.deadline
        if s.follower_reads:
            due = min(due, reads.next_follower_deadline(s) or due)
        return due

    def compaction_limit(self, index: int) -> int:
        """Return the highest index, up to `index`, that the followers allow a requested purge to reach."""
        return retention.request_limit(self.state, index)

    def status(self) -> Status:
        s = self.state
        followers = tuple(
            Follower(
                p.id, p.state, p.match, p.next, len(p.inflight), p.caught_up, s.now - max(p.last_reply_at, p.match_at)
            )
            for p in s.lead.progress.values()
        )
        return Status(
            s.id,
            s.role,
            s.term,
            s.leader,
            s.vote,
            s.log.first,
            s.log.last,
            s.log.last_term,
            s.log.durable,
            s.commit,
            s.applied,
            s.applied_durable,
            s.version,
            s.view.configuration,
            s.view.index,
            len(s.log.corrupt),
            s.log.window_bytes,
            followers,
            s.stopped,
        )


def _finish(s: RaftState) -> list[Effect]:
    """Flush deferred work and return the effects. The write precedes the messages that depend on it."""
    if not s.stopped:
        lead = s.lead
        if lead.needs_replication or lead.broadcast_commit:
            sender.flush(s)
        if s.reads_waiting:
            reads.flush(s)
        if s.snapshots:
            snapshots.drop_unused(s)
        s.emit_write()
        if s.outbox:
            s.emit_sends()
        if s.applying < s.commit:
            apply.flush(s)
        if s.log.window_bytes > s.log.max_window_bytes:
            s.log.trim()
        if (s.role, s.term, s.leader) != s.reported:
            s.report_role()
    return _take_effects(s)


def _take_effects(s: RaftState) -> list[Effect]:
    """Return and clear the pending effects."""
    effects, s.effects = s.effects, []
    return effects


def _reject_stopped(event: Event) -> list[Effect]:
    """Reject a request to a stopped member, so that its caller does not hang."""
    if isinstance(event, Proposed):
        return [RefuseProposal(event.request, "stopped")]
    if isinstance(event, ReadRequested):
        return [RefuseRead((event.request,), "stopped")]
    if isinstance(event, MembershipChangeRequested | TransferRequested | VersionRequested | QuorumRecoveryRequested):
        return [AnswerRequest(event.request, "stopped")]
    return []


REQUESTS: dict[type[Any], Callable[[RaftState, Any], None]] = {
    messages.RequestVote: election.handle_request_vote,
    messages.ReadIndex: reads.handle_read_index,
    messages.RepairRequest: repair_source.handle_repair_request,
}
FROM_LEADER: dict[type[Any], Callable[[RaftState, Any], None]] = {
    messages.AppendEntries: receiver.handle_append_entries,
    messages.Heartbeat: receiver.handle_heartbeat,
    messages.InstallSnapshot: snapshot_install.handle_install_snapshot,
    messages.TimeoutNow: election.handle_timeout_now,
}
REPLIES: dict[type[Any], Callable[[RaftState, Any], None]] = {
    messages.VoteReply: election.handle_vote_reply,
    messages.AppendReply: leader.handle_append_reply,
    messages.HeartbeatReply: leader.handle_heartbeat_reply,
    messages.SnapshotReply: leader.handle_snapshot_reply,
    messages.ReadIndexReply: reads.handle_read_index_reply,
    messages.RepairReply: repair.handle_repair_reply,
    messages.StaleTerm: lambda s, m: None,  # carries only a term, which was already handled
}
ANY_TERM = (messages.RepairRequest, messages.RepairReply, messages.ReadIndexReply, messages.RequestVote)
"""Messages that are handled even with a stale term, because they ignore the term or check it themselves."""


def handle_message(s: RaftState, event: MessageReceived) -> None:
    """Check a message's target, sender and term, then dispatch it (section 5.1, figure 2)."""
    m = event.message
    kind = type(m)
    if m.target != s.id:
        return
    handler = REPLIES.get(kind)
    if handler is not None:
        # Ignore replies from removed members and from other incarnations (S13).
        if not configurations.is_known(s, m.source, m.incarnation) and not _is_from_leader_while_joining(s, m):
            return
        if m.term != s.term and not _check_reply_term(s, m):
            return
        handler(s, m)
        return
    handler = FROM_LEADER.get(kind)
    if handler is not None:
        if m.term < s.term:
            election.send_stale_term(s, m.source)
            return
        if m.term > s.term:
            become_follower(s, "higher_term", m.term, m.source)
        handler(s, m)
        return
    if isinstance(m, RequestVote) and election.should_ignore(s, m):
        return
    if m.term > s.term and _advances_term(s, m):
        become_follower(s, "higher_term", m.term, None)
    if m.term < s.term and kind not in ANY_TERM:
        return
    REQUESTS[kind](s, m)


def _is_from_leader_while_joining(s: RaftState, m: Message) -> bool:
    """Return whether `m` is from the leader while this member is joining and has no configuration yet."""
    return not s.view.configuration.members and m.source == s.leader


def _advances_term(s: RaftState, m: Message) -> bool:
    """Return whether a request with a higher term advances the local term.

    Pre-votes never do. Nor do repair requests while a leader is active, or a removed member could use them to depose
    every leader (thesis 4.2.3).
    """
    if isinstance(m, RequestVote):
        return not m.pre_vote
    return not (isinstance(m, RepairRequest) and timing.is_vote_withheld(s))


def _check_reply_term(s: RaftState, m: Message) -> bool:
    """Adopt the reply's term if it is higher, and return whether the reply is still relevant."""
    if m.term > s.term:
        if type(m) is VoteReply and m.pre_vote and m.granted:
            return True  # a pre-vote grant carries the prospective term
        become_follower(s, "higher_term", m.term, None)
        return True
    return type(m) in ANY_TERM


def handle_persisted(s: RaftState, event: Persisted) -> None:
    if event.ticket > s.synced:
        assert event.ticket <= s.ticket, (event, s.ticket)
        s.synced = event.ticket
        s.log.acknowledge(event.ticket)
        if s.role == "leader":
            commit.advance_commit(s)
        elif s.role == "candidate":
            election.count_own_vote(s)
        if s.log.corrupt:
            repair.handle_persisted(s)
    if event.applied:
        apply.record_durable(s, event.applied)


def handle_persist_failed(s: RaftState, event: PersistFailed) -> None:
    """Stop, because the disk contents are unknown. A retry could falsely succeed: the kernel drops failed pages."""
    s.stop(f"a write to the log failed: {event.reason}")


def handle_deadline(s: RaftState, event: DeadlinePassed) -> None:
    if s.role == "leader":
        if s.now >= s.lead.heartbeat_due:
            leader.tick(s)
    elif s.now >= s.election_deadline:
        election.handle_timeout(s)
    if s.follower_reads:  # a leader may have some left from when it was a follower
        reads.expire_follower_reads(s)
    transfer.expire_handover(s)
    repair.tick(s)


def handle_entries_read(s: RaftState, event: EntriesRead) -> None:
    """Record any corruption, and pass the entries to the component that requested them."""
    purpose = s.store_reads.pop(event.read, None)
    if purpose is None:
        return
    if event.corrupt is not None:
        repair.mark_corrupt(s, event.corrupt)
    entries = event.entries if purpose.reversions != s.log.reversions else repair.verify_terms(s, event.entries)
    if purpose.kind == "apply":
        apply.handle_entries_read(s, entries)
    elif purpose.kind == "send":
        sender.handle_entries_read(s, purpose.id, event.read, entries)
    elif entries and s.log.matches(entries[0].index, entries[0].term):
        entry = entries[0]
        repair_source.send_reply(s, purpose.id, entry.index, entry.term, entry=entry)


def handle_starved(s: RaftState, event: Starved) -> None:
    election.handle_starved(s)


def handle_applied(s: RaftState, event: EntriesApplied) -> None:
    apply.record_applied(s, event.index)


def handle_snapshot_failed(s: RaftState, event: SnapshotFailed) -> None:
    if event.id:
        snapshot_install.handle_staging_failed(s, event)
    elif s.taking_snapshot is not None:
        snapshots.handle_export_failed(s)


def handle_campaign_request(s: RaftState, event: CampaignRequested) -> None:
    election.handle_campaign_request(s)


HANDLERS: dict[type[Any], Callable[[RaftState, Any], None]] = {
    DeadlinePassed: handle_deadline,
    Starved: handle_starved,
    MessageReceived: handle_message,
    Persisted: handle_persisted,
    PersistFailed: handle_persist_failed,
    EntriesRead: handle_entries_read,
    CorruptionFound: repair.handle_corruption,
    EntriesApplied: handle_applied,
    SnapshotTaken: snapshots.handle_snapshot_taken,
    SnapshotFailed: handle_snapshot_failed,
    ChunkRead: leader.handle_chunk_read,
    ChunkWritten: snapshot_install.handle_chunk_written,
    Proposed: proposals.handle_proposal,
    ReadRequested: reads.handle_read_request,
    MembershipChangeRequested: joint_consensus.handle_change_request,
    TransferRequested: transfer.handle_transfer_request,
    CampaignRequested: handle_campaign_request,
    CompactionRequested: retention.handle_compaction_request,
    VersionRequested: versions.handle_version_request,
    QuorumRecoveryRequested: recovery.handle_recovery_request,
}
