"""Forced recovery from permanent quorum loss, which makes this member the sole voter.

This is not part of Raft and is unsafe: entries held only by lost members disappear, uncommitted entries become
committed, and recovering two members creates two clusters. It therefore needs an explicit operator command, is rejected
while a leader is active, and jumps far beyond any term that the lost members may have started.
"""

from __future__ import annotations

from graft.raft import corruption, timing
from graft.raft.effects import AnswerRequest
from graft.raft.events import QuorumRecoveryRequested
from graft.raft.membership import configurations
from graft.raft.records import Configuration, Entry, EntryKind
from graft.raft.roles import become_follower, transition
from graft.raft.state import RaftState

TERM_STEP = 1_000


def handle_recovery_request(s: RaftState, event: QuorumRecoveryRequested) -> None:
    reason = rejection_reason(s, event.configuration)
    if reason:
        s.emit(AnswerRequest(event.request, reason, s.leader))
        return
    become_follower(s, "stepped_down", s.term + TERM_STEP, None)
    index = s.log.last + 1
    s.log.append((Entry(index, s.term, EntryKind.CONFIGURATION, configurations.encode(event.configuration)),))
    configurations.adopt(s, index, event.configuration)
    assert s.view.is_only_voter, s.view.configuration
    s.recovery_request = (event.request, index)
    # The term was already advanced, and the election needs only this member's vote.
    transition(s, "timeout_now")
    s.vote = s.id
    s.votes = {}
    timing.reset_deadline(s)


def rejection_reason(s: RaftState, configuration: Configuration) -> str:
    voters = [m for m in configuration.members if m.role == "voter"]
    if [(m.id, m.incarnation) for m in voters] != [(s.id, s.incarnation)] or configuration.outgoing:
        return "invalid"
    if s.role == "leader" or s.now - s.leader_contact < 2 * s.config.election_timeout_seconds:
        return "leader_alive"
    return "damaged" if corruption.blocks_leadership(s) else ""


def handle_commit(s: RaftState) -> None:
    if s.recovery_request is not None and s.recovery_request[1] <= s.commit:
        s.emit(AnswerRequest(s.recovery_request[0], "", s.leader))
        s.recovery_request = None
