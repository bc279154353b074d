"""The leader's heartbeat timer and its handling of follower replies."""

from __future__ import annotations

from graft.raft import rounds, transfer
from graft.raft.effects import DropSnapshot
from graft.raft.events import ChunkRead
from graft.raft.membership import joint_consensus
from graft.raft.messages import AppendReply, HeartbeatReply, SnapshotReply
from graft.raft.replication import commit, followers, lost_entries, sender, snapshots
from graft.raft.replication.progress import Progress
from graft.raft.roles import become_follower
from graft.raft.state import RaftState


def tick(s: RaftState) -> None:
    """Check for quorum loss, send heartbeats, and retransmit overdue messages."""
    s.lead.heartbeat_due = s.now + s.config.heartbeat_seconds
    if s.config.check_quorum and not s.view.is_only_voter and rounds.lost_quorum(s):
        become_follower(s, "stepped_down", s.term, None)
        return
    rounds.broadcast_heartbeat(s)
    transfer.tick(s)
    joint_consensus.tick(s)
    resend_overdue(s)


def resend_overdue(s: RaftState) -> None:
    for p in s.lead.progress.values():
        if p.state == "snapshot" and p.snapshot is None:
            snapshots.provide(s, p)
        elif not p.timed_out(s.now, s.config.rpc_timeout_seconds * p.chunk_backoff):
            sender.send(s, p)
        elif p.state == "snapshot":
            resend_snapshot(s, p)
        elif p.inflight and p.large_round is not None and p.next >= s.log.first:
            p.caught_up = False
            probe_for_lost_appends(s, p, s.now)
        else:
            if p.state == "replicate":
                p.transition("timed_out", s.now)
            p.probed = False
            p.caught_up = False
            sender.send(s, p)


def resend_snapshot(s: RaftState, p: Progress) -> None:
    """Resume a timed-out snapshot transfer, or abandon it if the snapshot is no longer usable."""
    if p.snapshot is not None:
        usable = p.snapshot if snapshots.is_usable(s, p, p.snapshot) else None
        if usable is None:
            p.transition("abandoned", s.now)
            sender.send(s, p)
        else:
            p.chunk_backoff = min(2 * p.chunk_backoff, snapshots.MAX_BACKOFF)
            snapshots.request_resume_offset(s, p, usable)


def handle_heartbeat_reply(s: RaftState, m: HeartbeatReply) -> None:
    p = s.lead.progress.get(m.source)
    if s.role != "leader" or p is None:
        return
    if m.log_end and lost_entries.detect(s, p, m.round, m.log_end - 1):
        return
    p.last_reply_at = s.now
    if m.round >= p.round:
        p.max_version = m.max_version
    extends_lease = m.lease and m.round > p.lease_round
    if extends_lease:
        p.lease_round = m.round
    if m.round > p.round:
        rounds.record_ack(s, p, m.round)
        if not followers.is_tracked(s, p):
            return
    elif extends_lease:
        rounds.confirm(s)  # an append reply already confirmed this round, but carried no lease promise
    if p.large_round is not None and m.round > p.large_round and not p.timed_out(s.now, s.config.rpc_timeout_seconds):
        p.large_round = None  # the link is fast, or has drained
    if p.state == "replicate":
        if p.inflight:
            probe_for_lost_appends(s, p, rounds.round_start_time(s, m.round))
    elif p.state == "probe" and p.probed and s.now - p.waiting_since >= s.config.heartbeat_seconds:
        p.probed = False
    if p.id in s.view.learners:
        joint_consensus.track_catch_up(s, p)
    sender.send(s, p)


def probe_for_lost_appends(s: RaftState, p: Progress, round_started: float) -> None:
    """Probe a follower whose appends are overdue, or that acknowledged a heartbeat but not the appends before it.

    The follower rejects the empty append if those were lost. Otherwise, losing a full window would go unnoticed until
    the RPC timeout.
    """
    heartbeat = s.config.heartbeat_seconds
    overdue = round_started > p.waiting_since or s.now - p.waiting_since >= heartbeat
    if overdue and s.now - p.probed_at >= heartbeat:
        p.probed_at = s.now
        if p.next >= s.log.first:
            sender.send_append(s, p, ())


def handle_append_reply(s: RaftState, m: AppendReply) -> None:
    if s.role != "leader":
        return
    p = s.lead.progress.get(m.source)
    if p is None or p.loss_reported_at is not None:
        return
    # The append started at or after `match`, so a hint below `match` means that the follower lost entries.
    if not m.success and m.prev_index >= p.match and lost_entries.detect(s, p, m.round, m.hint_index):
        return
    p.last_reply_at = s.now
    if m.round >= p.round:
        p.max_version = m.max_version
    if m.round > p.round:
        rounds.record_ack(s, p, m.round)
        if not followers.is_tracked(s, p):
            return
    if m.success:
        handle_append_accepted(s, p, m.match)
    else:
        handle_append_rejected(s, p, m)


def handle_append_accepted(s: RaftState, p: Progress, match: int) -> None:
    if match > s.log.last:
        return  # it acknowledges an entry that was never sent
    advanced = p.record_ack(match, s.now)
    if advanced:
        p.match_round = s.lead.round
    if p.state == "snapshot" and match >= s.log.first - 1:
        p.transition("installed", s.now)
    if p.state == "probe":
        p.transition("accepted", s.now)
        p.next = p.match + 1
    if advanced:
        commit.advance_commit(s)
        if s.role != "leader":
            return  # the leader just committed its own removal
        if s.lead.transfer is not None:
            transfer.advance(s)
    if p.id in s.view.learners:
        joint_consensus.track_catch_up(s, p)
    if not p.inflight and p.commit_sent < min(s.commit, p.match):
        s.lead.broadcast_commit = True
    sender.send(s, p)


def handle_append_rejected(s: RaftState, p: Progress, m: AppendReply) -> None:
    """Back `next` up to the follower's hint after a failed consistency check (end of section 5.3)."""
    log = s.log
    if p.state == "replicate":
        if m.prev_index > p.match:
            p.transition("rejected", s.now)
            sender.send(s, p)
        return
    if p.state != "probe" or m.prev_index != p.next - 1:
        return  # stale reply to an earlier probe
    hint = log.find_conflict_hint(min(m.hint_index, m.prev_index - 1), m.hint_term)
    if m.hint_index < log.first - 1 or log.term_at(hint) > m.hint_term:
        hint = log.first - 2  # any match point has been purged, so `send` falls back to a snapshot
    p.next = max(hint, p.match) + 1
    p.probed = False
    sender.send(s, p)


def handle_chunk_read(s: RaftState, event: ChunkRead) -> None:
    p = s.lead.progress.get(event.target)
    if p is None or p.snapshot is None or p.snapshot.id != event.id:
        return
    if event.data is None:  # the snapshot cannot be read
        s.snapshots = [meta for meta in s.snapshots if meta.id != event.id]
        s.emit(DropSnapshot(event.id))
        for other in s.lead.progress.values():
            if other.snapshot is not None and other.snapshot.id == event.id:
                other.transition("abandoned", s.now)
                sender.send(s, other)
        return
    snapshots.send_chunk(s, p, p.snapshot, event.offset, event.data)


def handle_snapshot_reply(s: RaftState, m: SnapshotReply) -> None:
    p = s.lead.progress.get(m.source)
    if s.role != "leader" or p is None or p.loss_reported_at is not None:
        return
    p.last_reply_at = s.now
    meta = p.snapshot
    if m.installed:
        # A stale reply about another snapshot ends this transfer only if its match index reaches the log.
        if p.state == "snapshot" and meta is not None and meta.id == m.id:
            p.transition("installed", s.now)
        handle_append_accepted(s, p, m.match)
        return
    if meta is None or meta.id != m.id:
        return
    if m.restart:
        p.chunk_acked = p.chunk_next = p.chunks = 0
    elif m.next_offset > p.chunk_acked or (m.next_offset == p.chunk_next == 0):
        snapshots.record_chunk_ack(s, p, m.next_offset)
    elif m.next_offset == p.chunk_acked and not p.chunk_rewound and p.chunk_next > p.chunk_acked:
        p.chunk_rewound = True
        p.chunk_next, p.chunks = p.chunk_acked, 0
    else:
        return
    p.waiting_since = s.now
    snapshots.read_chunks(s, p, meta)
