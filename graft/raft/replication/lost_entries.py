"""Detection of followers that lost acknowledged entries because their disk was rolled back.

Raft assumes that synced data persists. A member restored from a disk image silently loses entries and votes, so its
vote could discard committed data. The leader detects this when an incarnation reports a shorter log than it had
acknowledged. To rule out reordering, the reply must be to a round that started after the acknowledgement arrived.

The follower is then excluded for the term. It receives only heartbeats with commit index 0, which keep it from voting.
The driver is notified repeatedly and tells the member to stop.

etcd instead panics on the follower if a heartbeat's commit index is beyond its log. Heartbeats do not name the target's
incarnation, so that would also affect a member that rejoined with a new disk.

A rollback between terms, or before the term's first heartbeat, goes undetected.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from graft.raft.effects import ReportForgotten

if TYPE_CHECKING:
    from graft.raft.replication.progress import Progress
    from graft.raft.state import RaftState


def detect(s: RaftState, p: Progress, round: int, last: int) -> bool:
    """Return whether `p` has lost entries, given a reply to `round` showing that it matches at most up to `last`."""
    if p.loss_reported_at is None:
        if last >= p.match or round <= p.match_round:
            return False
        _exclude(p)
    elif s.now - p.loss_reported_at < s.config.election_timeout_seconds:
        return True
    p.loss_reported_at = s.now
    s.emit(ReportForgotten(p.id, s.view.incarnations.get(p.id, 0), p.lost_match, last))
    return True


def _exclude(p: Progress) -> None:
    """Reset the follower's progress, so that it counts towards no quorum."""
    p.lost_match = p.match
    p.match = p.round = p.lease_round = 0
    p.inflight.clear()
    p.inflight_bytes = 0
    p.state = "probe"  # bypasses the transition table; the follower never leaves this state
    p.snapshot = p.held_since = None
    p.probed = p.caught_up = False
    p.reading = 0
    p.chunk_backoff = 1
