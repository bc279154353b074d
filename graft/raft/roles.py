r"""Server roles and their transitions (figure 4 of the paper, extended with pre-vote).

::

    follower ------ timed_out ------> pre_candidate ---- pre_elected ---> candidate ---- elected ---> leader
       ^  \------------------ timeout_now (transfer) --------------------->  |                         |
       +------------ higher_term | leader_found | defeated | stepped_down ----+-------------------------+

A transition that is not in the table is a bug, and raises KeyError.
"""

from __future__ import annotations

from graft.raft import rounds, timing, transfer
from graft.raft.effects import AnswerRequest
from graft.raft.leadership import Leadership
from graft.raft.membership import replacement
from graft.raft.state import RaftState

TRANSITIONS: dict[tuple[str, str], str] = {
    ("follower", "timed_out"): "pre_candidate",
    ("pre_candidate", "timed_out"): "pre_candidate",
    ("candidate", "timed_out"): "pre_candidate",
    ("pre_candidate", "pre_elected"): "candidate",
    ("follower", "timeout_now"): "candidate",
    ("candidate", "elected"): "leader",
    ("follower", "higher_term"): "follower",
    ("pre_candidate", "higher_term"): "follower",
    ("candidate", "higher_term"): "follower",
    ("leader", "higher_term"): "follower",
    ("follower", "leader_found"): "follower",
    ("pre_candidate", "leader_found"): "follower",
    ("candidate", "leader_found"): "follower",
    ("pre_candidate", "defeated"): "follower",
    ("candidate", "defeated"): "follower",
    ("follower", "stepped_down"): "follower",
    ("pre_candidate", "stepped_down"): "follower",
    ("candidate", "stepped_down"): "follower",
    ("leader", "stepped_down"): "follower",
}


def transition(s: RaftState, cause: str) -> None:
    """Apply the role transition for `cause`. Raises KeyError if it is illegal."""
    s.role = TRANSITIONS[s.role, cause]


def become_follower(s: RaftState, cause: str, term: int, leader: str | None) -> None:
    """Follow `leader`, if known, in the current or a later term."""
    assert term >= s.term, (term, s.term)
    assert leader != s.id, f"{s.id} follows itself in term {term}"
    was_leader = s.role == "leader"
    transition(s, cause)
    if term > s.term:
        s.set_term(term)
    s.leader = leader
    s.votes = {}
    if s.recovery_request is not None:
        s.emit(AnswerRequest(s.recovery_request[0], "deposed", s.leader))
        s.recovery_request = None
    if was_leader:
        end_leadership(s)


def end_leadership(s: RaftState) -> None:
    """Fail pending requests and discard the leader-only state."""
    rounds.handle_step_down(s)
    transfer.handle_step_down(s)
    replacement.abort(s, "deposed")
    for request in (s.lead.change_request, s.lead.version_request and s.lead.version_request[0]):
        if request is not None:
            s.emit(AnswerRequest(request, "deposed", s.leader))
    s.lead = Leadership(s.now)
    for read, purpose in list(s.store_reads.items()):
        if purpose.kind == "send":
            del s.store_reads[read]
    timing.reset_deadline(s)
