"""Assertions about one member's state that hold after every event.

These cover the locally visible parts of S1 to S16. The simulator checks the rest across members.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from graft.raft import election
from graft.raft.log import OVERHEAD_BYTES

if TYPE_CHECKING:
    from graft.raft.core import Raft
    from graft.raft.state import RaftState

ROLES = frozenset({"follower", "pre_candidate", "candidate", "leader"})


def check(raft: Raft) -> None:
    """Check the invariants that cost O(members). Call this after `handle` returns."""
    s = raft.state
    if s.stopped:
        return
    check_order(s)
    check_role(s)
    if s.role == "leader":
        check_followers(s)


def check_deeply(raft: Raft) -> None:
    """Check all invariants, including those that cost O(log length)."""
    check(raft)
    check_log(raft.state)
    check_configurations(raft.state)


def check_order(s: RaftState) -> None:
    """Check the ordering of the log's index watermarks (S8)."""
    log = s.log
    marks = (log.first - 1, s.applied_durable, s.applied, s.applying, s.commit, log.last)
    assert marks[0] <= marks[1] <= marks[2] <= marks[3] <= marks[4] <= marks[5], f"S8: {marks}"
    assert log.durable <= log.submitted == log.last, (log.durable, log.submitted, log.last)
    assert log.window_first <= max(log.durable, log.first - 1) + 1, "an unsynced entry was evicted from the window"
    assert log.window_first + len(log.window) == log.last + 1, (log.window_first, len(log.window), log.last)
    assert log.run_starts[0] <= log.first - 1, (log.run_starts, log.first)
    assert log.run_starts[-1] <= log.last, (log.run_starts, log.last)
    assert s.synced <= s.ticket, (s.synced, s.ticket)
    assert not log.pending or log.pending[0][0] > s.synced, (log.pending, s.synced)
    assert not s.hard_dirty, "the hard state changed without a Persist"
    assert not s.outbox, s.outbox


def check_role(s: RaftState) -> None:
    assert s.role in ROLES, s.role
    assert s.log.last_term <= s.term, (s.log.last_term, s.term)
    if s.role == "leader":
        assert s.leader == s.id, s.leader
        assert s.vote == s.id, s.vote
        assert s.log.durable >= 0, s.log.durable
        assert s.log.last_term == s.term, "the leader's last entry is not from its term"
    else:
        assert s.leader != s.id, s.role
        assert not s.lead.progress, s.role
        assert s.lead.transfer is None, s.role
        assert s.lead.replacement is None, s.role
        assert s.lead.uncommitted_bytes == 0, s.lead.uncommitted_bytes
    if s.role in ("candidate", "pre_candidate"):
        assert s.leader is None, s.leader
        assert election.may_campaign(s), "an ineligible member is campaigning"
    if s.role == "candidate":
        assert s.vote == s.id, s.vote


def check_followers(s: RaftState) -> None:
    config, log = s.config, s.log
    for id, p in s.lead.progress.items():
        assert id == p.id, (id, p.id)
        assert (id in s.view.incarnations) != (id in s.lead.departing), id
        assert 0 <= p.match < p.next <= log.last + 1, (id, p.match, p.next, log.last)
        assert p.state == "replicate" or not p.inflight, (id, p.state)
        assert p.state == "snapshot" or p.snapshot is None, (id, p.state)
        assert len(p.inflight) <= config.max_inflight_messages, (id, len(p.inflight))
        limit = config.max_inflight_bytes + max(config.max_append_bytes, config.max_entry_bytes + OVERHEAD_BYTES)
        assert 0 <= p.inflight_bytes <= limit, (id, p.inflight_bytes)
        assert p.round <= s.lead.round, (id, p.round, s.lead.round)
    assert all(id in s.lead.progress for id in s.view.others), "the leader is not tracking every member"
    assert s.lead.uncommitted_bytes == 0 or s.lead.uncommitted, s.lead.uncommitted_bytes


def check_log(s: RaftState) -> None:
    """Check that the window is contiguous and agrees with the term runs and byte counters."""
    log = s.log
    assert log.run_starts == sorted(set(log.run_starts)), log.run_starts
    assert log.run_terms == sorted(set(log.run_terms)), log.run_terms
    for position, entry in enumerate(log.window):
        assert entry.index == log.window_first + position, (entry.index, log.window_first, position)
        assert entry.term == log.term_at(entry.index), (entry, log.runs())
    assert log.window_bytes == sum(len(entry.data) + OVERHEAD_BYTES for entry in log.window), log.window_bytes
    assert s.lead.uncommitted_bytes == sum(size for _, size in s.lead.uncommitted), s.lead.uncommitted_bytes
    assert s.applying_bytes == sum(size for _, size in s.applying_sizes), s.applying_bytes


def check_configurations(s: RaftState) -> None:
    """Check that the configuration history is ordered and has no overlapping changes (S12)."""
    indices = [index for index, _ in s.configurations]
    assert indices == sorted(set(indices)), indices
    assert indices[-1] <= s.log.last, (indices, s.log.last)
    assert s.view.index == indices[-1], (s.view.index, indices)
    for (_, before), (_, after) in zip(s.configurations, s.configurations[1:], strict=False):
        assert not (before.outgoing and after.outgoing), "two consecutive joint configurations"
