"""In-order delivery of committed entries to the state machine, with backpressure (section 5.3).

Evicted entries are read back from the store, so a slow state machine costs disk reads rather than memory.
"""

from __future__ import annotations

from graft.raft import corruption
from graft.raft.effects import ApplyEntries
from graft.raft.log import OVERHEAD_BYTES
from graft.raft.records import Entry
from graft.raft.replication import retention
from graft.raft.state import RaftState


def flush(s: RaftState) -> None:
    """Deliver newly committed entries, up to the limit on unapplied bytes."""
    config = s.config
    while s.applying < s.commit and s.applying_bytes < config.max_apply_bytes and not s.reading_apply:
        first = s.applying + 1
        max_bytes = config.max_apply_bytes - s.applying_bytes
        max_entries = 1 if s.should_inject("apply.small_step") else config.max_append_entries
        entries = s.log.slice(first, s.commit, max_bytes, max_entries)
        if entries is None:
            last = min(s.commit, s.log.window_first - 1)
            if corruption.last_readable_index(s, last) < first:
                return  # corrupt; wait for the repair
            s.reading_apply = True
            s.emit_read("apply", first, last, max_bytes)
            return
        deliver(s, entries)


def deliver(s: RaftState, entries: tuple[Entry, ...]) -> None:
    assert entries[0].index == s.applying + 1, (entries[0].index, s.applying)
    assert entries[-1].index <= s.commit, (entries[-1].index, s.commit)
    size = sum([len(entry.data) for entry in entries]) + OVERHEAD_BYTES * len(entries)
    s.applying = entries[-1].index
    s.applying_sizes.append((s.applying, size))
    s.applying_bytes += size
    s.effects.append(ApplyEntries(entries))


def handle_entries_read(s: RaftState, entries: tuple[Entry, ...]) -> None:
    s.reading_apply = False
    if entries and entries[0].index == s.applying + 1 and entries[-1].index <= s.commit:
        deliver(s, entries)


def record_applied(s: RaftState, index: int) -> None:
    """Record that the state machine has applied the log up to `index`."""
    if index <= s.applied:
        return
    assert index <= s.applying, (index, s.applying)
    s.applied = index
    sizes = s.applying_sizes
    while sizes and sizes[0][0] <= index:
        s.applying_bytes -= sizes.popleft()[1]
    assert s.applying_bytes >= 0, s.applying_bytes


def record_durable(s: RaftState, index: int) -> None:
    """Record that the state is durable up to `index`, and discard the history that it covers."""
    if index <= s.applied_durable:
        return
    record_applied(s, index)
    s.applied_durable = index
    retention.drop_old_history(s)
    retention.compact(s)
