"""The leader's side of pipelined log replication (section 5.3, thesis 10.2.1).

The leader sends entries in parallel with its own write, and counts itself only up to what it has synced. Sending is
deferred to the end of each call, so a batch of proposals becomes one write and one message per follower.
"""

from __future__ import annotations

from typing import Final

from graft.raft import corruption
from graft.raft.log import OVERHEAD_BYTES
from graft.raft.messages import AppendEntries, Heartbeat
from graft.raft.records import Entry
from graft.raft.replication import snapshots
from graft.raft.replication.progress import MAX_RESEND_BYTES, Progress
from graft.raft.state import RaftState

SMALL_BACKLOG: Final = 16  # applying this many entries is faster than building a message


def flush(s: RaftState) -> None:
    """Send new entries, and announce a new commit index to followers with nothing in flight.

    The announcement waits for a small apply backlog, since applying often yields proposals that can carry it.
    """
    if s.lead.needs_replication:
        s.lead.needs_replication = False
        for p in s.lead.progress.values():
            send(s, p)
    if s.lead.broadcast_commit and (s.applied == s.commit or s.commit - s.applied > SMALL_BACKLOG):
        s.lead.broadcast_commit = False
        for p in s.lead.progress.values():
            commit = min(s.commit, p.match)
            if p.commit_sent < commit and not p.inflight:
                p.commit_sent = commit
                s.send(p.id, Heartbeat, commit, 0)


def send(s: RaftState, p: Progress) -> None:
    """Send `p` as much as its window allows: entries from memory, entries from the disk, or else a snapshot.

    A read ends the loop, since entries must go out in order. `handle_entries_read` continues it.
    """
    log = s.log
    config = s.config
    if p.loss_reported_at is not None:
        return  # It is excluded for the term (`lost_entries`).
    while not p.reading:
        if p.state == "replicate":
            if p.next > log.last or p.is_full(config.max_inflight_messages, config.max_inflight_bytes):
                return
            if p.inflight and s.should_inject("window.closed"):
                return
        elif p.state == "snapshot" or p.probed:
            return  # The next entry to send depends on the follower's reply.

        # Only a snapshot can replace an entry that was purged, or that is damaged beyond repair.
        if p.next < log.first or (log.corrupt and corruption.is_unrecoverable(s, p.next)):
            if s.now - p.last_reply_at <= config.rpc_timeout_seconds and p.id not in s.lead.departing:
                snapshots.start_transfer(s, p)
            return  # an unreachable follower gets a fresh snapshot when it returns
        if p.next <= s.applied_durable and s.should_inject("snapshot.early"):
            snapshots.start_transfer(s, p)
            return

        entries: tuple[Entry, ...] | None = ()
        if p.next <= log.last:
            max_entries = 1 if s.should_inject("append.partial_batch") else config.max_append_entries
            entries = log.slice(p.next, log.last, config.max_append_bytes, max_entries)
        if entries is None:  # They are no longer in memory.
            if p.state == "replicate":
                free_bytes = max(1, config.max_inflight_bytes - p.inflight_bytes)
                max_bytes = min(free_bytes, config.max_append_bytes)
                p.reading = s.emit_read("send", p.next, log.window_first - 1, max_bytes, p.id)
                return
            entries = ()  # a probe may be rejected, so it is not worth a disk read
        send_entries(s, p, entries)


def send_entries(s: RaftState, p: Progress, entries: tuple[Entry, ...]) -> None:
    """Send entries starting at `p.next`, and record them as in flight."""
    prev = p.next - 1
    size = sum([len(entry.data) for entry in entries]) + OVERHEAD_BYTES * len(entries)
    if p.state == "probe" and p.large_round is not None:
        entries = ()
    elif p.inflight_bytes + size > MAX_RESEND_BYTES:
        p.large_round = s.lead.round
    p.commit_sent = max(p.commit_sent, min(s.commit, prev + len(entries)))
    send_append(s, p, entries)
    p.record_sent(prev + len(entries), size, s.now)


def send_append(s: RaftState, p: Progress, entries: tuple[Entry, ...]) -> None:
    """Send an `AppendEntries` at `p.next`. An empty one checks whether earlier appends arrived."""
    prev = p.next - 1
    s.send(p.id, AppendEntries, prev, s.log.term_at(prev), entries, s.commit, s.lead.round)


def handle_entries_read(s: RaftState, id: str, read: int, entries: tuple[Entry, ...]) -> None:
    """Send entries read from the store. If they are stale for this follower, they are dropped and read again."""
    p = s.lead.progress.get(id)
    if p is None or p.reading != read:
        return
    p.reading = 0
    log = s.log
    if (
        entries
        and p.state == "replicate"
        and p.next == entries[0].index
        and p.next >= log.first
        and log.matches(entries[-1].index, entries[-1].term)
    ):
        send_entries(s, p, entries)
        send(s, p)
