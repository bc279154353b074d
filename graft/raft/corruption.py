"""The limits that corrupt log entries place on applying, acknowledging and leading. See `repair`."""

from __future__ import annotations

from graft.raft.state import RaftState


def unapplied_corrupt_indexes(s: RaftState) -> list[int]:
    """Return the indexes of corrupt entries that the durable state does not cover."""
    return [index for index in s.log.corrupt if index > s.applied_durable]


def last_readable_index(s: RaftState, index: int) -> int:
    """Return the highest index up to `index` that can be applied."""
    corrupt = unapplied_corrupt_indexes(s)
    return min(index, min(corrupt) - 1) if corrupt else index


def last_intact_index(s: RaftState, index: int) -> int:
    """Return the end of the intact log prefix, up to `index`. Entries in a peer's snapshot count as intact."""
    corrupt = [i for i in unapplied_corrupt_indexes(s) if i not in s.log.compacted_by_peer]
    return min(index, min(corrupt) - 1) if corrupt else index


def blocks_leadership(s: RaftState) -> bool:
    """Return whether corruption bars this member from leading, because it may have held an entry's only copy."""
    return last_intact_index(s, s.log.last) < s.log.last


def blocks_apply(s: RaftState) -> bool:
    """Return whether a corrupt entry stalls applying. Another member should then lead and send a snapshot."""
    return any(s.applying < index <= s.commit for index in s.log.corrupt)


def is_unrecoverable(s: RaftState, index: int) -> bool:
    """Return whether a corrupt, applied entry has no known good copy, so that followers need a snapshot instead."""
    search = s.repair
    return (
        index in s.log.corrupt
        and index <= s.applied_durable
        and (not s.view.others or (search is not None and search.index == index and search.rounds >= 2))
    )
