"""Log compaction policy (section 7).

The last `retain_entries` applied entries are retained for briefly disconnected followers. A follower further behind
gets a snapshot and places a *hold* on the log after it, until normal retention covers it again. Otherwise a slow
follower could need one snapshot after another forever. etcd delays compaction for the same reason.

A hold lapses after `hold_silence_seconds` without a reply, or once the log has grown by `max_held_bytes`: a full disk
would cost the cluster more than another snapshot.

A *requested* purge, by an operator or a nearly full store, does not leave `retain_entries` behind. Even a healthy
follower can lag by more than it leaves, so it stops at the first entry that any responsive follower needs, with or
without a hold. Normal retention still bounds the log. Only a forced request ignores the followers.
"""

from __future__ import annotations

from graft.raft import repair
from graft.raft.effects import PurgeLog
from graft.raft.events import CompactionRequested
from graft.raft.membership import configurations, versions
from graft.raft.replication.progress import Progress
from graft.raft.state import RaftState


def compact(s: RaftState) -> None:
    """Purge the log as far as retention and holds allow."""
    target = s.applied_durable - s.config.retain_entries
    if target - s.log.first + 1 < s.config.purge_step_entries:
        return
    # Use the same target for every follower, so that one hold cannot release another.
    limits = [purge_limit(s, p, target) for p in s.lead.progress.values() if p.held_since is not None]
    purge(s, min([target, *limits]))


def purge_limit(s: RaftState, p: Progress, target: int) -> int:
    """Return the highest index, up to `target`, that this follower's hold allows to be purged."""
    assert p.held_since is not None
    if is_silent(s, p):
        return target
    if s.log.appended_bytes - p.held_since > s.config.max_held_bytes:
        return target
    if p.state != "snapshot" and p.match >= target:
        p.held_since = None  # normal retention covers it again
    return last_unneeded(s, p, target)


def is_silent(s: RaftState, p: Progress) -> bool:
    """Return whether the follower has been unresponsive for too long to keep the log for it."""
    return s.now - p.last_reply_at > s.config.hold_silence_seconds


def last_unneeded(s: RaftState, p: Progress, target: int) -> int:
    """Return the highest index, up to `target`, that the follower can catch up without."""
    if p.state == "snapshot":
        index = s.taking_snapshot if p.snapshot is None else p.snapshot.index
        return target if index is None else min(index, target)
    return min(p.match, target) if p.match >= s.log.first - 1 else target


def drop_old_history(s: RaftState) -> None:
    """Discard superseded configurations and versions, except those that a snapshot in progress needs."""
    floor = s.applied_durable if s.taking_snapshot is None else min(s.applied_durable, s.taking_snapshot)
    configurations.drop_before(s, floor)
    versions.drop_before(s, floor)


def request_limit(s: RaftState, target: int) -> int:
    """Return the highest index, up to `target`, that the followers allow a requested purge to reach."""
    if target < s.log.first:
        return target
    limits = [last_unneeded(s, p, target) for p in s.lead.progress.values() if not is_silent(s, p)]
    return min([target, *limits])


def handle_compaction_request(s: RaftState, event: CompactionRequested) -> None:
    index = min(event.index, s.applied_durable)
    if not event.force:
        index = request_limit(s, index)
    purge(s, index)


def purge(s: RaftState, index: int) -> None:
    """Discard the log up to `index` (S8)."""
    if index < s.log.first:
        return
    assert index <= s.applied_durable, (index, s.applied_durable)
    s.log.purge(index)
    s.emit(PurgeLog(index))
    repair.handle_entries_removed(s)
