"""Numbered heartbeat rounds. A quorum's replies prove that the leader still led when the round started.

This one mechanism serves three purposes:

* Read index (thesis 6.4): once the leader has committed in its term, a read can use the commit index as soon as a round
  that started after its arrival is confirmed. Reads that arrive during a round share the next one.
* Lease reads (thesis 6.4.1): the quorum withholds its votes for an election timeout, so reads need no new round for
  that long, less the allowed clock drift.
* Check-quorum (thesis 6.2): a leader steps down after an election timeout without a confirmed round.
"""

from __future__ import annotations

from collections.abc import Callable

from graft.raft import quorum
from graft.raft.effects import AnswerRead, RefuseRead
from graft.raft.messages import Heartbeat, ReadIndexReply
from graft.raft.pending import ReadRound, WaitingRead
from graft.raft.replication import followers, proposals
from graft.raft.replication.progress import Progress
from graft.raft.state import RaftState


def may_read(s: RaftState) -> bool:
    """Return whether the commit index is current, which takes a commit in this term (thesis 6.4, step 1)."""
    return proposals.committed_in_term(s)


def start_read_round(s: RaftState) -> None:
    """Start a round for the waiting reads, unless one is pending, it is too early, or all are deferrable."""
    if s.lead.read_round is not None or s.role != "leader" or all(read.deferrable for read in s.reads_waiting):
        return
    if may_read(s):
        broadcast_heartbeat(s)


def broadcast_heartbeat(s: RaftState) -> None:
    """Start a round by sending a heartbeat to every member."""
    assert s.role == "leader", s.role
    lead = s.lead
    lead.round += 1
    lead.round_times.append((lead.round, s.now))
    if s.reads_waiting and lead.read_round is None and may_read(s):
        lead.read_round = ReadRound(lead.round, s.commit, tuple(s.reads_waiting))
        s.reads_waiting = []
    for p in lead.progress.values():
        commit = min(s.commit, p.match)
        p.commit_sent = max(p.commit_sent, commit)
        if lead.departing:
            followers.record_heartbeat(s, p, commit)
        s.send(p.id, Heartbeat, commit, lead.round)
    if not s.view.peers:
        confirm(s)


def record_ack(s: RaftState, p: Progress, round: int) -> None:
    """Record a follower's first acknowledgement of `round`."""
    if round <= s.lead.round:
        p.round = round
        confirm(s)
        followers.handle_round_ack(s, p)


def confirm(s: RaftState) -> None:
    """Advance the confirmed round, serve its reads, and extend the lease."""
    lead = s.lead
    confirmed = quorum.quorum_value(s.view.voters, _rounds(s, lambda p: p.round))
    assert confirmed <= lead.round, (confirmed, lead.round)
    if confirmed > lead.confirmed_round:
        lead.confirmed_round = confirmed
        lead.quorum_contact = max(lead.quorum_contact, round_start_time(s, confirmed))
        if lead.read_round is not None:
            serve_reads(s, lead.read_round)
    needed = lead.confirmed_round
    if s.config.lease_reads:
        needed = min(needed, extend_lease(s))
    times = lead.round_times
    while times and times[0][0] < needed:
        times.popleft()


def _rounds(s: RaftState, value: Callable[[Progress], int]) -> Callable[[str], int]:
    """Return a function from voter id to acknowledged round. The leader counts as having acknowledged all."""
    self_id, progress, newest = s.id, s.lead.progress, s.lead.round

    def round_of(id: str) -> int:
        if id == self_id:
            return newest
        p = progress.get(id)
        return 0 if p is None else value(p)

    return round_of


def round_start_time(s: RaftState, round: int) -> float:
    """Return the start time of `round`, or -inf if it is no longer recorded."""
    return next((time for number, time in s.lead.round_times if number == round), float("-inf"))


def lost_quorum(s: RaftState) -> bool:
    timeout = s.config.election_timeout_seconds
    return s.now - s.lead.quorum_contact >= timeout and s.now - s.lead.starved_at >= timeout / 2


def serve_reads(s: RaftState, waiting: ReadRound) -> None:
    """Serve the waiting reads if their round is confirmed."""
    if waiting.round > s.lead.confirmed_round:
        return
    assert waiting.index <= s.commit, (waiting, s.commit)
    s.lead.read_round = None
    local = tuple(read.request for read in waiting.reads if not read.source)
    if local:
        s.emit(AnswerRead(local, waiting.index))
    for read in waiting.reads:
        if read.source:
            _reply(s, read, waiting.index)
    start_read_round(s)


def reject_reads(s: RaftState, reads: tuple[WaitingRead, ...], reason: str) -> None:
    local = tuple(read.request for read in reads if not read.source)
    if local:
        s.emit(RefuseRead(local, reason, s.leader))
    for read in reads:
        if read.source:
            _reply(s, read, None)


def _reply(s: RaftState, read: WaitingRead, index: int | None) -> None:
    s.send(read.source, ReadIndexReply, request=read.request, requested_by=read.incarnation, index=index)


def handle_step_down(s: RaftState) -> None:
    """Reject pending reads after losing leadership, so that clients retry with the next leader."""
    waiting = tuple(s.reads_waiting)
    if s.lead.read_round is not None:
        waiting = s.lead.read_round.reads + waiting
    s.reads_waiting = []
    s.lead.read_round = None
    if waiting:
        reject_reads(s, waiting, "deposed")


def extend_lease(s: RaftState) -> int:
    """Extend the lease, and return the latest round in which a quorum promised not to vote.

    The lease runs from the *start* of that round. Rounds before the latest configuration do not count, and a joint
    configuration needs both majorities.
    """
    round = quorum.quorum_value(s.view.voters, _rounds(s, lambda p: p.lease_round))
    if round >= max(1, s.lead.lease_from_round):
        until = round_start_time(s, round) + lease_seconds(s)
        s.lead.lease_until = until if s.lead.lease_until is None else max(until, s.lead.lease_until)
    return round


def lease_seconds(s: RaftState) -> float:
    """Return the lease duration, allowing for followers whose clocks run fast."""
    return s.config.election_timeout_seconds / (1.0 + s.config.max_clock_drift)


def lease_valid(s: RaftState) -> bool:
    """Return whether a lease read is safe now. `TimeoutNow` disables leases for the rest of the term."""
    return (
        s.config.lease_reads
        and s.lead.lease_until is not None
        and s.now < s.lead.lease_until
        and s.lead.transfer is None
        and not s.lead.sent_timeout_now
        and may_read(s)
    )
