"""The follower's side of snapshot transfer: staging chunks and installing the result (section 7)."""

from __future__ import annotations

import zlib

from graft.raft import corruption, election, repair
from graft.raft.effects import SwitchToSnapshot, WriteChunk
from graft.raft.events import ChunkWritten, SnapshotFailed
from graft.raft.membership import configurations, versions
from graft.raft.messages import InstallSnapshot, SnapshotReply
from graft.raft.pending import IncomingSnapshot
from graft.raft.records import Configuration, SnapshotMeta
from graft.raft.replication import commit
from graft.raft.state import RaftState


def handle_install_snapshot(s: RaftState, m: InstallSnapshot) -> None:
    """Stage a chunk from the current leader."""
    assert s.role != "leader", f"two leaders in term {s.term}: {s.id} and {m.source}"
    election.record_leader_contact(s, m.source)
    meta = m.meta
    if is_covered(s, meta):
        if meta.index > s.commit:
            commit.set_commit(s, meta.index)
        # A stale chunk must not abort a newer transfer.
        if s.incoming_snapshot is not None and is_covered(s, s.incoming_snapshot.meta):
            s.incoming_snapshot = None
        _reply(s, meta.id, m.source, installed=True)
        return
    if s.switching > s.synced:
        return  # a pending switch still needs the staged file
    if s.incoming_snapshot is None or s.incoming_snapshot.meta.id != meta.id:
        s.incoming_snapshot = IncomingSnapshot(meta, 0, 0)
    arrival = s.incoming_snapshot
    if m.data and m.offset == arrival.received and is_intact(m):
        arrival.received += len(m.data)
        s.emit(WriteChunk(meta, m.offset, m.data))
    elif arrival.written == meta.size:  # empty, or fully staged before a crash
        switch(s, meta)
        _reply(s, meta.id, m.source, installed=True)
    elif not m.data or m.offset > arrival.received:
        # A resume query or a gap. Duplicates get no reply, or every later chunk would be sent twice.
        _reply(s, meta.id, m.source, next_offset=arrival.written)


def is_intact(m: InstallSnapshot) -> bool:
    """Return whether the chunk passes its checksum. A corrupt chunk is treated as lost."""
    return zlib.crc32(m.data) == m.checksum


def is_covered(s: RaftState, meta: SnapshotMeta) -> bool:
    """Return whether the log or state already covers the snapshot (figure 13, step 6; S14)."""
    if meta.index <= s.applied:
        return True  # the state will soon be durable, so any corruption below it is irrelevant
    if s.log.corrupt and corruption.last_readable_index(s, meta.index) < meta.index:
        return False  # the snapshot replaces corrupt entries that peers have purged
    return meta.index <= s.commit or s.log.matches(meta.index, meta.term)


def handle_chunk_written(s: RaftState, event: ChunkWritten) -> None:
    arrival = s.incoming_snapshot
    if arrival is None or arrival.meta.id != event.id:
        return
    if not arrival.written < event.next_offset <= arrival.received:
        return  # stale completion from before staging restarted
    arrival.written = event.next_offset
    meta = arrival.meta
    installed = False
    if arrival.written == meta.size:
        s.incoming_snapshot = None
        installed = True
        if not is_covered(s, meta):
            switch(s, meta)
        elif meta.index > s.commit:
            commit.set_commit(s, meta.index)
    if s.leader is not None and s.role == "follower":
        _reply(s, meta.id, s.leader, next_offset=event.next_offset, installed=installed)


def handle_staging_failed(s: RaftState, event: SnapshotFailed) -> None:
    arrival = s.incoming_snapshot
    if arrival is not None and arrival.meta.id == event.id:
        s.incoming_snapshot = None
        if s.leader is not None and s.role == "follower":
            _reply(s, event.id, s.leader, restart=True)


def _reply(
    s: RaftState, id: str, leader: str, *, next_offset: int = 0, installed: bool = False, restart: bool = False
) -> None:
    match = s.commit if installed else 0
    s.send(
        leader,
        SnapshotReply,
        id=id,
        next_offset=next_offset,
        installed=installed,
        restart=restart,
        match=match,
    )


def switch(s: RaftState, meta: SnapshotMeta) -> None:
    """Replace the state, log and membership with the snapshot's (figure 13, steps 6 to 8).

    The core continues immediately, because later writes are ordered after the switch.
    """
    assert meta.index > s.applied, (meta, s.applied)
    keep = s.log.matches(meta.index, meta.term)
    if keep:
        s.emit_write()  # persist the retained suffix first, while the terms of all stored entries are known
    s.applied = s.applying = s.applied_durable = meta.index
    s.applying_sizes.clear()
    s.applying_bytes = 0
    s.reading_apply = False
    s.store_reads.clear()
    s.repair = None
    if keep:
        s.log.purge(meta.index)
        s.commit = max(s.commit, meta.index)
        configurations.drop_before(s, meta.index)
        versions.drop_before(s, meta.index)
    else:
        s.log.reset(meta.index, meta.term)
        s.commit = meta.index
        index, configuration = restored_membership(s, meta)
        configurations.replace(s, index, configuration)
        versions.replace(s, meta.version_index, meta.version)
    assert s.log.first - 1 == meta.index <= s.commit, (s.log.first, s.commit, meta)
    hard = s.hard_state()
    s.switching = s.next_ticket()
    if not keep:
        s.log.pending.append([s.switching, meta.index])
    s.emit(SwitchToSnapshot(s.switching, meta, hard, keep))
    repair.start(s)


def restored_membership(s: RaftState, meta: SnapshotMeta) -> tuple[int, Configuration]:
    """Return the membership after the switch, which is always the snapshot's (S14)."""
    return meta.configuration_index, meta.configuration
