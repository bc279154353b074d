"""The commit rule (sections 5.3 and 5.4.2)."""

from __future__ import annotations

from graft.raft import corruption, quorum, rounds
from graft.raft.membership import joint_consensus, versions
from graft.raft.state import RaftState


def own_match(s: RaftState) -> int:
    """Return the leader's own match index: the end of its synced, intact log prefix."""
    return s.log.durable if not s.log.corrupt else corruption.last_intact_index(s, s.log.durable)


def advance_commit(s: RaftState) -> None:
    """Commit the highest index that a quorum has synced, if its entry is from the current term."""
    progress, self_id = s.lead.progress, s.id

    def match(id: str) -> int:
        if id == self_id:
            return own_match(s)
        p = progress.get(id)
        return 0 if p is None else p.match

    index = quorum.quorum_value(s.view.voters, match)
    if index > s.commit and may_commit(s, index):
        s.lead.broadcast_commit = True
        set_commit(s, index)  # may cause the leader to step down


def may_commit(s: RaftState, index: int) -> bool:
    """Return whether counting replicas may commit `index`: only in the entry's own term (figure 8, S9)."""
    return s.log.term_at(index) == s.term


def set_commit(s: RaftState, index: int) -> None:
    """Advance the commit index, in any role, and resume the operations that were waiting for it."""
    assert s.commit <= index <= s.log.last, f"S8: {s.commit}, {index}, {s.log.last}"
    s.commit = index
    uncommitted = s.lead.uncommitted
    while uncommitted and uncommitted[0][0] <= index:
        s.lead.uncommitted_bytes -= uncommitted.popleft()[1]
    if joint_consensus.awaits_commit(s):
        joint_consensus.handle_commit(s)
    if s.versions[-1][1] != s.version:
        versions.handle_commit(s)
    if s.reads_waiting:
        rounds.start_read_round(s)
