"""The leader's side of snapshot transfer (section 7).

The state machine is itself durable, so compaction needs no snapshot (see `retention`). Snapshots exist only for
followers: they are exported on demand, shared, and dropped when unused.

A transfer starts by requesting the resume offset, which survives a follower's restart. The core checks each chunk's
CRC-32 and the driver verifies the whole file. A lost chunk shows up as a repeated offset or a timeout.

On a slow link or disk, a timeout resends chunks that are still on their way, which slows the transfer further. Each one
therefore doubles the next timeout. Progress does not reset it, because the next chunk will be just as slow.
"""

from __future__ import annotations

import zlib
from typing import Final

from graft.raft import corruption
from graft.raft.effects import DropSnapshot, ReadChunk, TakeSnapshot
from graft.raft.events import SnapshotTaken
from graft.raft.membership import configurations, versions
from graft.raft.messages import InstallSnapshot
from graft.raft.records import SnapshotMeta
from graft.raft.replication import retention
from graft.raft.replication.progress import Progress
from graft.raft.state import RaftState

MAX_BACKOFF: Final = 16  # the longest timeout of a transfer, as a multiple of `rpc_timeout_seconds`


def start_transfer(s: RaftState, p: Progress) -> None:
    """Start a snapshot transfer to a follower whose next entry is unavailable."""
    p.transition("behind", s.now)
    p.held_since = s.log.appended_bytes
    provide(s, p)


def provide(s: RaftState, p: Progress) -> None:
    """Offer the follower a usable snapshot, or request an export if there is none."""
    if s.snapshots and is_usable(s, p, s.snapshots[-1]):
        request_resume_offset(s, p, s.snapshots[-1])
    elif s.taking_snapshot is None:
        s.taking_snapshot = s.applied_durable
        s.emit(TakeSnapshot(s.applied_durable))


def is_usable(s: RaftState, p: Progress, meta: SnapshotMeta) -> bool:
    """Return whether the snapshot connects to the log and, if the follower's next entry is lost, covers it."""
    return meta.index >= s.log.first - 1 and (meta.index >= p.next or not corruption.is_unrecoverable(s, p.next))


def handle_snapshot_taken(s: RaftState, event: SnapshotTaken) -> None:
    if s.taking_snapshot is None:
        return
    assert s.taking_snapshot <= event.index <= s.commit, (s.taking_snapshot, event, s.commit)
    s.taking_snapshot = None
    if event.index < s.log.first - 1:
        s.emit(DropSnapshot(event.id))  # the log was purged past it; the next tick requests another
        retention.drop_old_history(s)
        return
    configuration_index, configuration = configurations.effective_at(s, event.index)
    version_index, version = versions.effective_at(s, event.index)
    term = s.log.term_at(event.index)
    meta = SnapshotMeta(
        event.id,
        event.index,
        term,
        configuration,
        configuration_index,
        event.size,
        event.checksum,
        version,
        version_index,
    )
    s.snapshots.append(meta)
    for p in s.lead.progress.values():
        if p.state == "snapshot" and p.snapshot is None:
            request_resume_offset(s, p, meta)
    retention.drop_old_history(s)


def handle_export_failed(s: RaftState) -> None:
    """Return waiting followers to the probe state after a failed export."""
    s.taking_snapshot = None
    retention.drop_old_history(s)
    for p in s.lead.progress.values():
        if p.state == "snapshot" and p.snapshot is None:
            p.transition("abandoned", s.now)
            p.probed = True  # retry on the next heartbeat reply or timeout


def drop_unused(s: RaftState) -> None:
    """Drop snapshots that are not being sent, except the newest while any follower needs one."""
    used = {p.snapshot.id for p in s.lead.progress.values() if p.snapshot is not None}
    is_needed = any(p.state == "snapshot" for p in s.lead.progress.values())
    retained = []
    for meta in s.snapshots:
        if meta.id in used or (is_needed and meta is s.snapshots[-1]):
            retained.append(meta)
        else:
            s.emit(DropSnapshot(meta.id))
    s.snapshots = retained


def request_resume_offset(s: RaftState, p: Progress, meta: SnapshotMeta) -> None:
    p.snapshot = meta
    p.chunk_acked = p.chunk_next = 0
    p.chunks = 0
    p.chunk_rewound = False
    p.waiting_since = s.now
    send_chunk(s, p, meta, 0, b"")


def send_chunk(s: RaftState, p: Progress, meta: SnapshotMeta, offset: int, data: bytes) -> None:
    s.send(p.id, InstallSnapshot, meta=meta, offset=offset, data=data, checksum=zlib.crc32(data))


def read_chunks(s: RaftState, p: Progress, meta: SnapshotMeta) -> None:
    assert p.chunk_acked <= p.chunk_next, (p.id, p.chunk_acked, p.chunk_next)
    while p.chunk_next < meta.size and p.chunks < s.config.max_chunks_in_flight:
        size = min(s.config.snapshot_chunk_bytes, meta.size - p.chunk_next)
        s.emit(ReadChunk(meta.id, p.id, p.chunk_next, size))
        p.chunk_next += size
        p.chunks += 1


def record_chunk_ack(s: RaftState, p: Progress, offset: int) -> None:
    """Record that the follower has staged all bytes before `offset`."""
    size = s.config.snapshot_chunk_bytes
    p.chunks = max(0, p.chunks - -(-(offset - p.chunk_acked) // size))
    p.chunk_acked = offset
    p.chunk_next = max(p.chunk_next, offset)
    p.chunk_rewound = False
