"""Leader election (section 5.2), with the election restriction (section 5.4.1) and pre-vote (thesis 9.6).

A member that recently heard from a leader promises not to vote, so removed members cannot disrupt the cluster (thesis
4.2.3). Lease reads depend on that promise (thesis 6.4.1), so it survives term changes. The only exception is a
leadership transfer, in which the leader gives up its lease.
"""

from __future__ import annotations

from graft.raft import corruption, quorum, repair, rounds, timing, transfer
from graft.raft.membership import configurations
from graft.raft.messages import RequestVote, StaleTerm, TimeoutNow, VoteReply
from graft.raft.records import EntryKind
from graft.raft.replication import followers, proposals
from graft.raft.roles import become_follower, transition
from graft.raft.state import RaftState


def start(s: RaftState, restarted: bool) -> None:
    """Set the first election deadline. A sole voter campaigns immediately.

    With lease reads, a restarted member first waits out any promise that it may have made before the restart.
    """
    timing.reset_deadline(s)
    if s.config.lease_reads and restarted and not s.view.is_only_voter:
        s.grace_until = s.now + timing.grace_seconds(s)
        s.election_deadline += s.grace_until - s.now
    elif s.view.is_only_voter:
        s.election_deadline = s.now


def record_leader_contact(s: RaftState, leader: str) -> None:
    """Record a message from the current term's leader."""
    if s.role != "follower" or s.leader != leader:
        become_follower(s, "leader_found", s.term, leader)
    if s.handover is not None:
        transfer.complete_handover(s, leader)  # also needed if the term check already made this member its follower
    s.leader_contact = s.now
    timing.reset_deadline(s)


def handle_timeout(s: RaftState) -> None:
    """Start a campaign after the election timeout, if this member is eligible."""
    s.leader = None
    if not may_campaign(s):
        if s.role != "follower":
            transition(s, "stepped_down")
        timing.reset_deadline(s)
    elif s.config.pre_vote:
        start_pre_vote(s)
    elif s.log.corrupt and corruption.blocks_leadership(s):
        timing.reset_deadline(s)
        repair.start_repair_term(s)
    else:
        transition(s, "timed_out")
        transition(s, "pre_elected")
        start_election(s)


def handle_starved(s: RaftState) -> None:
    """Extend timeouts after an event loop stall, during which messages went unread.

    A follower restarts its election timeout. A leader gets half a timeout, once, to read queued replies. If another
    leader was elected in the meantime, those messages carry its term.
    """
    if s.role == "leader":
        if s.lead.quorum_contact > s.lead.starved_at:
            s.lead.starved_at = s.now
    elif not s.view.is_only_voter:
        timing.reset_deadline(s)


def handle_campaign_request(s: RaftState) -> None:
    """Campaign at an operator's request, unless bound by a promise to an active leader."""
    if s.role != "leader" and not timing.is_vote_withheld(s) and s.now >= s.grace_until:
        handle_timeout(s)


def may_campaign(s: RaftState) -> bool:
    """Return whether this member may start an election.

    A former voter may do so until its removal is known to be committed: if it alone has that configuration, no other
    member can win (thesis 4.2.2). Its own vote does not count.
    """
    if s.view.is_voter:
        return True
    return s.view.index > s.commit and was_voter(s)


def was_voter(s: RaftState) -> bool:
    """Return whether this member is a voter in the latest committed configuration or a later one."""
    identity = (s.id, s.incarnation)
    committed = configurations.effective_at(s, s.commit)[0]
    return any(
        (m.id, m.incarnation) == identity
        for index, configuration in s.configurations
        if index >= committed
        for m in (*configuration.members, *configuration.outgoing)
        if m.role == "voter"
    )


def start_pre_vote(s: RaftState) -> None:
    transition(s, "timed_out")
    s.votes = {s.id: True}
    # Half the timeout suffices, because a pre-vote is not binding and is cheap to repeat.
    half = s.config.election_timeout_seconds / 2
    s.election_deadline = s.now + half + timing.jitter(s, half)
    if quorum.has_quorum(s.view.voters, s.votes):
        handle_pre_vote_won(s)
        return
    request_votes(s, s.term + 1, pre_vote=True)


def handle_pre_vote_won(s: RaftState) -> None:
    if s.log.corrupt and corruption.blocks_leadership(s):
        become_follower(s, "stepped_down", s.term, None)
        timing.reset_deadline(s)
        repair.start_repair_term(s)
        return
    transition(s, "pre_elected")
    start_election(s)


def start_election(s: RaftState, is_transfer: bool = False) -> None:
    """Increment the term and request votes (section 5.2). The candidate's own vote counts once it is synced."""
    assert s.role == "candidate", s.role
    s.set_term(s.term + 1)
    s.vote = s.id
    s.votes = {}
    timing.reset_deadline(s)
    request_votes(s, s.term, transfer=is_transfer)


def count_own_vote(s: RaftState) -> None:
    if s.role == "candidate" and 0 < s.vote_ticket <= s.synced and s.id not in s.votes:
        assert s.vote == s.id, (s.vote, s.term)
        s.votes[s.id] = True
        tally_votes(s)


def request_votes(s: RaftState, term: int, *, pre_vote: bool = False, transfer: bool = False) -> None:
    last, last_term = s.log.last, s.log.last_term
    for peer in s.view.peers:
        s.send_with_term(
            term, peer, RequestVote, last_index=last, last_term=last_term, pre_vote=pre_vote, transfer=transfer
        )


def handle_timeout_now(s: RaftState, m: TimeoutNow) -> None:
    """Take over leadership at the current leader's request."""
    if s.role == "follower" and s.leader == m.source and s.view.is_voter and not corruption.blocks_leadership(s):
        s.handed_over = (s.term + 1, m.source)
        start_transfer_election(s)


def start_transfer_election(s: RaftState) -> None:
    """Start an election that skips pre-vote and releases voters from their promise to the leader."""
    transition(s, "timeout_now")
    start_election(s, is_transfer=True)


def should_ignore(s: RaftState, request: RequestVote) -> bool:
    """Return whether to drop a vote request without adopting its term (thesis 4.2.3).

    A request with a stale term always gets a reply, so that the candidate learns the current term.
    """
    if request.term < s.term:
        return False
    known = s.view.incarnations.get(request.source)
    if known is not None and known != request.incarnation and is_retired(s, request):
        # The sender was replaced under the same id (S13). A mismatch alone could just mean that our log is behind.
        return True
    if s.now < s.grace_until and not request.transfer:
        return True
    return timing.is_vote_withheld(s) and not request.transfer


def is_retired(s: RaftState, request: RequestVote) -> bool:
    return (request.source, request.incarnation) in s.view.configuration.retired


def handle_request_vote(s: RaftState, m: RequestVote) -> None:
    """Grant or deny a vote. Except for pre-votes, `core` has already adopted any higher term.

    A stale request gets `StaleTerm`, because a denial does not identify its request and could count against a later
    campaign by the same candidate.
    """
    if m.term < s.term + m.pre_vote:
        send_stale_term(s, m.source)
        return
    if m.pre_vote:
        granted = is_up_to_date(s, m.last_term, m.last_index)
    else:
        granted = may_vote_for(s, m.source) and is_up_to_date(s, m.last_term, m.last_index)
        if granted:
            grant_vote(s, m.source)
    term = m.term if granted else s.term
    s.send_with_term(term, m.source, VoteReply, granted=granted, pre_vote=m.pre_vote)


def may_vote_for(s: RaftState, candidate: str) -> bool:
    """Return whether this term's single vote is available to `candidate` (section 5.2, S10)."""
    return s.vote == candidate or (s.vote is None and s.leader is None)


def grant_vote(s: RaftState, candidate: str) -> None:
    assert s.vote in (None, candidate), f"second vote in term {s.term}: {s.vote}, {candidate}"
    if s.vote != candidate:
        s.vote = candidate
        s.hard_dirty = True
    timing.reset_deadline(s)


def is_up_to_date(s: RaftState, last_term: int, last_index: int) -> bool:
    """Return whether the candidate's log is at least as up-to-date as the local one (section 5.4.1)."""
    return (last_term, last_index) >= (s.log.last_term, s.log.last)


def send_stale_term(s: RaftState, source: str) -> None:
    """Send the current term to a stale leader or candidate."""
    s.send(source, StaleTerm)


def handle_vote_reply(s: RaftState, m: VoteReply) -> None:
    if matches_campaign(s, m):
        record_vote(s, m)
        tally_votes(s)


def matches_campaign(s: RaftState, m: VoteReply) -> bool:
    """Return whether the reply matches the current campaign's term and phase (pre-vote or vote)."""
    if m.pre_vote:
        return s.role == "pre_candidate" and (m.term == s.term + 1 or not m.granted)
    return s.role == "candidate" and m.term == s.term


def record_vote(s: RaftState, m: VoteReply) -> None:
    """Record a vote. A grant overrides a denial from the same member, which may be for an earlier pre-vote."""
    s.votes[m.source] = s.votes.get(m.source, False) or m.granted


def tally_votes(s: RaftState) -> None:
    granted = [id for id, vote in s.votes.items() if vote]
    if quorum.has_quorum(s.view.voters, granted):
        if s.role == "pre_candidate":
            handle_pre_vote_won(s)
        else:
            transition(s, "elected")
            become_leader(s)
    elif quorum.is_vote_lost(s.view.voters, s.votes):
        become_follower(s, "defeated", s.term, None)


def become_leader(s: RaftState) -> None:
    """Start leading: track every member from the end of the log, and append a no-op (sections 5.4.2 and 8)."""
    assert s.vote == s.id, (s.vote, s.term)
    assert s.log.last_term < s.term or s.recovery_request is not None, f"term {s.term} had a leader: {s.log.runs()}"
    s.leader = s.id
    transfer.complete_handover(s, s.id)
    s.votes = {}
    followers.track_all(s)
    s.lead.quorum_contact = s.now
    s.lead.heartbeat_due = s.now + s.config.heartbeat_seconds
    s.lead.term_start = proposals.append(s, EntryKind.NOOP, b"")
    rounds.start_read_round(s)
