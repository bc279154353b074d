"""Bugs that retain too much or too little of the log."""

from __future__ import annotations

from typing import Final

from tests.simulators.raft.bugbank.mutation import Bug, edit, synthetic

BUGS: Final[tuple[Bug, ...]] = (
    synthetic(
        "retain1",
        "an unresponsive follower holds the log forever",
        edit("raft.replication.retention:purge_limit", "if is_silent(s, p):", "if False:"),
    ),
    synthetic(
        "retain2",
        "a hold has no size limit",
        edit(
            "raft.replication.retention:purge_limit",
            "if s.log.appended_bytes - p.held_since > s.config.max_held_bytes:",
            "if False:",
        ),
    ),
    synthetic(
        "retain3",
        "a caught-up follower keeps its hold",
        edit("raft.replication.retention:purge_limit", "p.held_since = None", "pass"),
    ),
    synthetic(
        "retain4",
        "a snapshot transfer places no hold",
        edit("raft.replication.snapshots:start_transfer", "p.held_since = s.log.appended_bytes", "pass"),
    ),
    synthetic(
        "retain5",
        "the log is purged past a snapshot being sent",
        edit(
            "raft.replication.retention:last_unneeded",
            "return target if index is None else min(index, target)",
            "return target",
        ),
    ),
    synthetic(
        "retain6",
        "the minimum purge size is ignored",
        edit(
            "raft.replication.retention:compact",
            "if target - s.log.first + 1 < s.config.purge_step_entries:",
            "if False:",
        ),
    ),
    synthetic(
        "retain7",
        "no applied entries are retained",
        edit(
            "raft.replication.retention:compact",
            "target = s.applied_durable - s.config.retain_entries",
            "target = s.applied_durable",
        ),
    ),
    synthetic(
        "retain8",
        "the log is never purged",
        edit("raft.replication.apply:record_durable", "retention.compact(s)", "pass"),
    ),
    synthetic(
        "retain9",
        "a snapshot file is dropped while it is sent",
        edit("raft.replication.snapshots:drop_unused", "if meta.id in used or", "if"),
    ),
    synthetic(
        "retain10",
        "snapshot files are never dropped",
        edit("raft.replication.snapshots:drop_unused", "s.emit(DropSnapshot(meta.id))", "retained.append(meta)"),
    ),
    synthetic(
        "retain11",
        "history needed by a snapshot export is discarded",
        edit(
            "raft.replication.retention:drop_old_history",
            "s.applied_durable if s.taking_snapshot is None else min(s.applied_durable, s.taking_snapshot)",
            "s.applied_durable",
        ),
        also="version.enable membership.compact",
        retain=2,
        programs="2",
    ),
    synthetic(
        "retain12",
        "the log is purged past the durable state",
        edit(
            "raft.replication.retention:handle_compaction_request", "min(event.index, s.applied_durable)", "event.index"
        ),
    ),
    synthetic(
        "retain13",
        "the log in memory is never trimmed",
        edit("raft.core:_finish", "if s.log.window_bytes > s.log.max_window_bytes:", "if False:"),
    ),
    synthetic(
        "retain14",
        "unsynced entries are evicted",
        edit("raft.log:Log.trim", "or entry.index > stop", ""),
        window_bytes=400,
        disk_us=20_000,
    ),
    synthetic(
        "retain15",
        "old configurations are never discarded",
        edit("raft.membership.configurations:drop_before", "while len(s.configurations) > 1 and", "while False and"),
    ),
    synthetic(
        "retain16",
        "one follower's hold releases another's",
        edit(
            "raft.replication.retention:compact",
            "limits = [purge_limit(s, p, target) for p in s.lead.progress.values() if p.held_since is not None]",
            "limits = []\n"
            "    for p in s.lead.progress.values():\n"
            "        if p.held_since is not None:\n"
            "            target = min(target, purge_limit(s, p, target))",
        ),
    ),
    synthetic(
        "retain17",
        "appended bytes are not counted",
        edit("raft.log:Log.append", "self.appended_bytes += size", "pass"),
    ),
    synthetic(
        "retain18",
        "a nearly full store purges past a snapshot in transit",
        edit(
            "raft.replication.retention:request_limit",
            "if not is_silent(s, p)]",
            'if not is_silent(s, p) and p.state != "snapshot"]',
        ),
        also="process.outage",
        nearly_full=True,
    ),
    synthetic(
        "retain19",
        "a nearly full store ignores its followers",
        edit("raft.replication.retention:handle_compaction_request", "if not event.force:", "if False:"),
        nearly_full=True,
    ),
    synthetic(
        "retain20",
        "a nearly full store keeps its log for a dead follower",
        edit("raft.replication.retention:request_limit", " if not is_silent(s, p)]", "]"),
        also="process.outage",
        nearly_full=True,
    ),
    synthetic(
        "retain21",
        "a short disk keeps its log for followers",
        edit("raft.replication.retention:handle_compaction_request", "if not event.force:", "if True:"),
        also="membership.compact",
    ),
)
