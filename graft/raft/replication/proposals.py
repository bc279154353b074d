"""Admission of proposals to the leader's log."""

from __future__ import annotations

from graft.raft.effects import AcceptProposal, RefuseProposal
from graft.raft.events import Proposed
from graft.raft.log import OVERHEAD_BYTES
from graft.raft.records import Entry, EntryKind
from graft.raft.state import RaftState


def append(s: RaftState, kind: int, data: bytes) -> int:
    """Append an entry in the current term and return its index."""
    assert s.role == "leader", s.role
    index = s.log.last + 1
    s.log.append((Entry(index, s.term, kind, data),))
    size = len(data) + OVERHEAD_BYTES
    s.lead.uncommitted.append((index, size))
    s.lead.uncommitted_bytes += size
    s.lead.needs_replication = True
    return index


def handle_proposal(s: RaftState, event: Proposed) -> None:
    reason = rejection_reason(s, len(event.data))
    if reason:
        s.emit(RefuseProposal(event.request, reason, s.leader))
        return
    s.emit(AcceptProposal(event.request, append(s, EntryKind.COMMAND, event.data), s.term))


def rejection_reason(s: RaftState, size: int) -> str:
    """Return the reason to reject a command of `size` bytes, or "" to accept it."""
    if s.role != "leader":
        return "not_leader"
    if s.lead.transfer is not None:
        return "transferring"
    if size > s.config.max_entry_bytes:
        return "too_large"
    if s.lead.uncommitted_bytes + size > s.config.max_uncommitted_bytes and s.lead.uncommitted_bytes > 0:
        return "overloaded"
    return ""


def committed_in_term(s: RaftState) -> bool:
    """Return whether the leader has committed in its term, and so knows the latest configuration (S12)."""
    return s.commit >= s.lead.term_start
