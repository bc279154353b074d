"""Leaks in flow-control counters and in the tracking of reads and chunks."""

from __future__ import annotations

from typing import Final

from tests.simulators.raft.bugbank.mutation import Bug, edit, leak_across_terms, synthetic

BUGS: Final[tuple[Bug, ...]] = (
    synthetic(
        "budget1",
        "an acknowledgement does not release in-flight bytes",
        edit(
            "raft.replication.progress:Progress.record_ack",
            "self.inflight_bytes -= inflight.popleft()[1]",
            "inflight.popleft()",
        ),
    ),
    synthetic(
        "budget2",
        "in-flight bytes survive a window reset",
        edit("raft.replication.progress:Progress.transition", "self.inflight_bytes = 0", "pass"),
    ),
    synthetic(
        "budget3",
        "a cumulative acknowledgement releases only one message",
        edit("raft.replication.progress:Progress.record_ack", "while inflight and", "if inflight and"),
    ),
    synthetic(
        "budget4",
        "a commit does not release uncommitted bytes",
        edit(
            "raft.replication.commit:set_commit",
            "s.lead.uncommitted_bytes -= uncommitted.popleft()[1]",
            "uncommitted.popleft()",
        ),
    ),
    synthetic("budget5", "uncommitted bytes outlive the term", leak_across_terms("uncommitted_bytes")),
    synthetic(
        "budget6",
        "a proposal is counted twice",
        edit(
            "raft.replication.proposals:append",
            "s.lead.uncommitted_bytes += size",
            "s.lead.uncommitted_bytes += size + len(data)",
        ),
    ),
    synthetic(
        "budget7",
        "applying does not release unapplied bytes",
        edit("raft.replication.apply:record_applied", "s.applying_bytes -= sizes.popleft()[1]", "sizes.popleft()"),
    ),
    synthetic(
        "budget8",
        "unapplied bytes survive a snapshot switch",
        edit("raft.replication.snapshot_install:switch", "s.applying_bytes = 0", "pass"),
    ),
    synthetic(
        "budget9",
        "eviction does not release cached log bytes",
        edit(
            "raft.log:Log._drop_window_to",
            "self.window_bytes -= sum(len(entry.data) + OVERHEAD_BYTES for entry in self.window[:count])",
            "pass",
        ),
    ),
    synthetic(
        "budget10",
        "truncation does not release cached log bytes",
        edit(
            "raft.log:Log.truncate",
            "self.window_bytes -= sum(len(entry.data) + OVERHEAD_BYTES for entry in self.window[keep:])",
            "pass",
        ),
    ),
    synthetic(
        "budget11",
        "reads rejected on stepping down stay queued",
        edit("raft.rounds:handle_step_down", "s.reads_waiting = []", "pass"),
    ),
    synthetic(
        "budget12",
        "a completed store read stays pending",
        edit("raft.core:handle_entries_read", "s.store_reads.pop(event.read, None)", "s.store_reads.get(event.read)"),
    ),
    synthetic(
        "budget13",
        "a stale store read stalls its follower",
        edit(
            "raft.replication.sender:handle_entries_read",
            "p.reading = 0",
            "p.reading = 0 if entries and p.next == entries[0].index else p.reading",
        ),
    ),
    synthetic(
        "budget14",
        "an empty store read stalls applying",
        edit("raft.replication.apply:handle_entries_read", "s.reading_apply = False", "s.reading_apply = not entries"),
        also="disk.rot",
        window_bytes=400,
        apply_us=100_000,
    ),
    synthetic(
        "budget15",
        "acknowledged chunks still count as in flight",
        edit(
            "raft.replication.snapshots:record_chunk_ack",
            "p.chunks = max(0, p.chunks - -(-(offset - p.chunk_acked) // size))",
            "pass",
        ),
    ),
    synthetic(
        "budget16",
        "served follower reads stay pending",
        edit("raft.reads:handle_read_index_reply", "s.follower_reads.pop(m.request)", "s.follower_reads[m.request]"),
    ),
)
