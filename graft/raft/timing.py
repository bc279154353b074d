"""Randomized election timeouts (section 5.2) and the promise not to vote while a leader is active (thesis 4.2.3)."""

from __future__ import annotations

from graft.raft.state import RaftState


def jitter(s: RaftState, seconds: float) -> float:
    """Return a uniform random duration in [0, seconds), with 20 bits of resolution."""
    return seconds * (s.entropy() >> 44) / 1048576.0


def reset_deadline(s: RaftState) -> None:
    """Set the election deadline to between one and two election timeouts from now."""
    timeout = s.config.election_timeout_seconds
    deadline = s.now + timeout + jitter(s, timeout)
    s.election_deadline = deadline if deadline > s.grace_until else s.grace_until


def grace_seconds(s: RaftState) -> float:
    """Return the maximum election timeout."""
    return 2 * s.config.election_timeout_seconds


def is_vote_withheld(s: RaftState) -> bool:
    """Return whether recent contact with a leader bars this member from voting."""
    if not s.config.check_quorum:
        return False
    if s.role == "leader":
        return s.now - s.lead.quorum_contact < s.config.election_timeout_seconds
    return s.now - s.leader_contact < s.config.election_timeout_seconds
