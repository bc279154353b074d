"""Linearizable reads that bypass the log (thesis 6.4).

The leader serves reads once a heartbeat round is confirmed (see `rounds`). A follower requests one read index per
batch, and serves the batch once it has applied that index.
"""

from __future__ import annotations

from graft.raft import rounds
from graft.raft.effects import AnswerRead, RefuseRead
from graft.raft.events import ReadRequested
from graft.raft.messages import ReadIndex, ReadIndexReply
from graft.raft.pending import WaitingRead
from graft.raft.state import RaftState


def handle_read_request(s: RaftState, event: ReadRequested) -> None:
    if s.role == "leader":
        if event.lease and rounds.lease_valid(s):
            s.emit(AnswerRead((event.request,), s.commit, s.lead.lease_until))
        else:
            _enqueue(s, WaitingRead(event.request, deferrable=event.deferrable))
    elif s.leader is None:
        s.emit(RefuseRead((event.request,), "not_leader", None))
    elif len(s.reads_waiting) + len(s.follower_reads) >= s.config.max_pending_reads:
        s.emit(RefuseRead((event.request,), "overloaded", s.leader))
    else:
        s.reads_waiting.append(WaitingRead(event.request, deferrable=event.deferrable))


def handle_read_index(s: RaftState, m: ReadIndex) -> None:
    """Queue a follower's read. Non-leaders ignore it, because the follower will discover the new leader."""
    if s.role == "leader":
        _enqueue(s, WaitingRead(m.request, m.source, m.incarnation))


def _enqueue(s: RaftState, read: WaitingRead) -> None:
    if len(s.reads_waiting) >= s.config.max_pending_reads:
        rounds.reject_reads(s, (read,), "overloaded")
        return
    s.reads_waiting.append(read)


def flush(s: RaftState) -> None:
    """Dispatch the reads received during this call as one batch."""
    if s.role == "leader":
        rounds.start_read_round(s)
        return
    requests = tuple(read.request for read in s.reads_waiting)
    # Deferrable reads are in no hurry, so they also succeed where a round trip exceeds the RPC timeout.
    grace = s.config.election_timeout_seconds if all(read.deferrable for read in s.reads_waiting) else 0
    s.reads_waiting = []
    if s.leader is None:
        s.emit(RefuseRead(requests, "not_leader", None))
        return
    s.next_read_batch += 1
    s.follower_reads[s.next_read_batch] = (requests, s.now + grace)
    s.send(s.leader, ReadIndex, request=s.next_read_batch)


def handle_read_index_reply(s: RaftState, m: ReadIndexReply) -> None:
    if m.requested_by != s.incarnation or m.request not in s.follower_reads:
        return
    requests, _ = s.follower_reads.pop(m.request)
    if m.index is None:
        s.emit(RefuseRead(requests, "overloaded", s.leader))
    else:
        s.emit(AnswerRead(requests, m.index))


def expire_follower_reads(s: RaftState) -> None:
    """Reject reads whose read index request has timed out."""
    for batch, (requests, sent) in list(s.follower_reads.items()):
        if s.now >= sent + s.config.rpc_timeout_seconds:  # must round exactly as in `next_follower_deadline`
            del s.follower_reads[batch]
            s.emit(RefuseRead(requests, "timed_out", s.leader))


def next_follower_deadline(s: RaftState) -> float | None:
    """Return when the next batch times out, if there is one."""
    return min((sent + s.config.rpc_timeout_seconds for _, sent in s.follower_reads.values()), default=None)
