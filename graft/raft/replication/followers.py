"""The members that a leader tracks: the configuration, plus removed members that have yet to be notified."""

from __future__ import annotations

from graft.raft.pending import RemovedMember
from graft.raft.replication.progress import Progress
from graft.raft.state import RaftState
from graft.raft.view import View


def track_all(s: RaftState) -> None:
    """Track all members at the start of a term.

    This includes recently removed members, which the previous leader may not have notified, except for a removed leader
    that transferred leadership here.
    """
    assert s.role == "leader", s.role
    predecessor = s.handed_over[1] if s.handed_over[0] == s.term else None
    s.lead.departing = {
        member.id: RemovedMember(member.incarnation, s.view.index)
        for _, configuration in s.configurations
        for member in (*configuration.members, *configuration.outgoing)
        if member.id not in s.view.incarnations and member.id not in (s.id, predecessor)
    }
    if s.view.index <= s.commit:
        handle_removal_committed(s)
    s.lead.progress = {id: Progress(id, s.log.last + 1, s.now) for id in (*s.view.others, *s.lead.departing)}


def update_tracked(s: RaftState, old: View) -> None:
    """Update the tracked members and invalidate the lease after a configuration change."""
    for id in old.others:
        if id not in s.view.incarnations:
            s.lead.departing[id] = RemovedMember(old.incarnations[id], s.view.index)
    for id in s.view.others:
        if id not in s.lead.progress or s.lead.departing.pop(id, None) is not None:  # new or reused id
            s.lead.progress[id] = Progress(id, s.log.last + 1, s.now)
    s.lead.lease_from_round = s.lead.round + 1
    s.lead.lease_until = None
    s.lead.needs_replication = True


def handle_removal_committed(s: RaftState) -> None:
    """Give departing members one election timeout to acknowledge their committed removal."""
    for removed in s.lead.departing.values():
        if removed.until is None:
            removed.until = s.now + s.config.election_timeout_seconds


def record_heartbeat(s: RaftState, p: Progress, commit: int) -> None:
    """Record the first round that notifies a departing member of its committed removal."""
    removed = s.lead.departing.get(p.id)
    if removed is not None and removed.informed_in is None and commit >= removed.index:
        removed.informed_in = s.lead.round


def handle_round_ack(s: RaftState, p: Progress) -> None:
    """Stop tracking a departing member once it has acknowledged its removal."""
    removed = s.lead.departing.get(p.id)
    if removed is not None and removed.informed_in is not None and removed.informed_in <= p.round:
        untrack(s, p.id)


def untrack(s: RaftState, id: str) -> None:
    assert id not in s.view.incarnations, id
    del s.lead.departing[id], s.lead.progress[id]


def is_tracked(s: RaftState, p: Progress) -> bool:
    """Return whether `p` is still current, which it is not after stepping down or dropping the follower."""
    return s.lead.progress.get(p.id) is p
