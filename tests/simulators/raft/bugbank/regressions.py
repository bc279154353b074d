"""Bugs that the simulator found in Graft. `tests/sim/regressions.txt` has a failing plan for each."""

from __future__ import annotations

from typing import Final

from tests.simulators.raft.bugbank.mutation import Bug, Edit, edit, synthetic

BUGS: Final[tuple[Bug, ...]] = (
    synthetic(
        "found1",
        "follower reads never time out after winning an election",
        edit("raft.core:handle_deadline", "if s.follower_reads:", 'if s.follower_reads and s.role != "leader":'),
        also="process.bridge_crash",
    ),
    synthetic(
        "found2",
        "a deadline is computed and compared with different rounding",
        edit(
            "raft.reads:expire_follower_reads",
            "if s.now >= sent + s.config.rpc_timeout_seconds:",
            "if s.now - sent >= s.config.rpc_timeout_seconds:",
        ),
    ),
    synthetic(
        "found3",
        "a re-elected leader never reports its transfer's outcome",
        edit("raft.election:become_leader", "transfer.complete_handover(s, s.id)", "s.handover = None"),
        also="membership.transfer membership.transfer_cut_off",
    ),
    synthetic(
        "found4",
        "the repair requests of a removed member depose the leader",
        edit(
            "raft.core:_advances_term",
            "return not (isinstance(m, RepairRequest) and timing.is_vote_withheld(s))",
            "return True",
        ),
        also="membership.remove_partitioned disk.rot",
        pre_vote=False,
        check_quorum=True,
        retain=2,
    ),
    synthetic(
        "found6",
        "a purged entry is repaired",
        edit("raft.replication.retention:purge", "repair.handle_entries_removed(s)", "pass"),
        also="disk.rot disk.misdirected membership.compact",
        retain=2,
        window_bytes=1,
    ),
    synthetic(
        "found8",
        "a merged write truncates entries that were never stored",
        edit("raft.effects:merge", "if not entries or cut <= entries[0].index:", "if True:"),
        also="disk.full net.flap",
        disk_us=5_000,
    ),
    synthetic(
        "found9",
        "torn writes damage more disks than a cluster may lose",
        Edit("tests.simulators.raft.process:SimulatedProcess._cut_off", " and self.context.can_lose(self.id)", ""),
        also="process.all_at_once disk.rot",
        torn=480,
        disk_us=20_000,
    ),
    synthetic(
        "found10",
        "a leader blocked by a corrupt entry does not step down",
        edit(
            "raft.repair:tick",
            'if s.role == "leader" and s.repair.rounds >= MAX_LEADER_ROUNDS and corruption.blocks_leadership(s):',
            "if False:",
        ),
        also="disk.misdirected",
        window_bytes=400,
    ),
    synthetic(
        "found11",
        "a lagging voter ignores a candidate's new incarnation",
        edit(
            "raft.election:should_ignore",
            "known != request.incarnation and is_retired(s, request)",
            "known != request.incarnation",
        ),
        also="disk.fsync process.outage",
    ),
    synthetic(
        "found12",
        "a snapshot that does not cover an unrecoverable entry is resent",
        edit(
            "raft.replication.snapshots:is_usable",
            "(meta.index >= p.next or not corruption.is_unrecoverable(s, p.next))",
            "True",
        ),
        also="disk.rot process.outage",
        retain=2,
        window_bytes=1,
        chunk_bytes=8,
    ),
    synthetic(
        "found13",
        "a joining member cannot repair a corrupt entry",
        edit("raft.repair:request_copy", "if not others and s.leader not in (None, s.id):", "if False:"),
        edit("raft.core:handle_message", " and not _is_from_leader_while_joining(s, m)", ""),
        also="membership.grow disk.rot disk.misdirected",
        append_entries=1,
        inflight=1,
        apply_us=100_000,
    ),
    synthetic(
        "found14",
        "a snapshot covers replayed entries that are not committed",
        edit(
            "raft.driver.replica:Replica._take_snapshot",
            "if self._applier.delivered < self._applier.applied:",
            "if False:",
        ),
        also="membership.compact_in_change",
        retain=2,
        voters=1,
    ),
    synthetic(
        "found15",
        "large appends are resent behind themselves on a slow link",
        edit("raft.replication.sender:send_entries", "p.large_round = s.lead.round", "pass"),
        bandwidth=300_000,
    ),
)
