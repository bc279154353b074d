"""Leadership transfer (thesis 3.10): reject proposals, bring the target up to date, then send it `TimeoutNow`.

A transfer ends when the target leads, or after one election timeout. Sending `TimeoutNow` disables leases for the rest
of the term, because it may arrive late and voters in that election do not wait for the lease.
"""

from __future__ import annotations

from graft.raft.effects import AnswerRequest
from graft.raft.events import TransferRequested
from graft.raft.messages import TimeoutNow
from graft.raft.pending import Transfer
from graft.raft.state import RaftState


def handle_transfer_request(s: RaftState, event: TransferRequested) -> None:
    target = event.target or best_target(s, s.view.voters[0])
    reason = _rejection_reason(s, target)
    if reason or target is None:
        s.emit(AnswerRequest(event.request, reason, s.leader))
        return
    s.lead.transfer = Transfer(event.request, target, s.now + s.config.election_timeout_seconds)
    s.lead.lease_until = None
    advance(s)
    s.lead.needs_replication = True


def _rejection_reason(s: RaftState, target: str | None) -> str:
    if s.role != "leader":
        return "not_leader"
    if s.lead.transfer is not None:
        return "transferring"
    if target == s.id:
        return "no_change"
    if target is None or s.view.role_of(target) != "voter":
        return "unknown_member"
    return ""


def best_target(s: RaftState, candidates: tuple[str, ...]) -> str | None:
    """Return the tracked candidate with the highest match index, if any. Ties are broken by id."""
    voters = [id for id in candidates if id in s.lead.progress]
    return max(voters, key=lambda id: (s.lead.progress[id].match, [-ord(c) for c in id]), default=None)


def hand_over(s: RaftState) -> None:
    """Start a transfer on the leader's own initiative, to a voter that is not being removed."""
    target = best_target(s, s.view.voters[0])
    if target is not None:
        s.lead.transfer = Transfer(None, target, s.now + s.config.election_timeout_seconds)
        s.lead.lease_until = None
        advance(s)


def finish(s: RaftState, transfer: Transfer, reason: str, leader: str | None) -> None:
    if transfer.request is not None:
        s.emit(AnswerRequest(transfer.request, reason, leader))


def advance(s: RaftState) -> None:
    """Send `TimeoutNow` once the target has the whole log."""
    transfer = s.lead.transfer
    if transfer is None or transfer.sent:
        return
    p = s.lead.progress.get(transfer.target)  # None if it was removed in the meantime
    if p is not None and p.match == s.log.last:
        transfer.sent = True
        send_timeout_now(s, transfer.target)


def send_timeout_now(s: RaftState, target: str) -> None:
    assert s.role == "leader", s.role
    assert target != s.id, target
    s.lead.sent_timeout_now = True
    s.lead.lease_until = None
    s.send(target, TimeoutNow)


def tick(s: RaftState) -> None:
    """Abort an expired or invalid transfer; otherwise resend `TimeoutNow`, which may have been lost."""
    transfer = s.lead.transfer
    if transfer is None:
        return
    if s.now >= transfer.deadline or s.view.role_of(transfer.target) != "voter":
        s.lead.transfer = None
        finish(s, transfer, "timed_out", s.id)
    elif transfer.sent:
        send_timeout_now(s, transfer.target)


def handle_step_down(s: RaftState) -> None:
    """Fail the transfer on stepping down or, if `TimeoutNow` was sent, wait to see who leads next."""
    if s.lead.transfer is not None and not s.lead.transfer.sent:
        finish(s, s.lead.transfer, "deposed", s.leader)
    elif s.lead.transfer is not None:
        assert s.handover is None, "the previous handover is still pending"
        s.handover = s.lead.transfer
        s.handover.deadline = s.now + 2 * s.config.election_timeout_seconds
    s.lead.transfer = None


def complete_handover(s: RaftState, leader: str) -> None:
    if s.handover is not None:
        finish(s, s.handover, "" if leader == s.handover.target else "deposed", leader)
        s.handover = None


def expire_handover(s: RaftState) -> None:
    if s.handover is not None and s.now >= s.handover.deadline:
        finish(s, s.handover, "timed_out", s.leader)
        s.handover = None
