"""Bugs in the Raft driver's ordering of writes, messages and applies, and in its proposal results."""

from __future__ import annotations

from typing import Final

from tests.simulators.raft.bugbank.mutation import Bug, edit, synthetic

BUGS: Final[tuple[Bug, ...]] = (
    synthetic(
        "driver1",
        "entries covered by a snapshot are applied again",
        edit("raft.driver.applier:Applier.hold", "self._waiting.clear()", "pass"),
        edit("raft.driver.applier:Applier._apply", "if entry.index <= self.applied:", "if False:"),
        also="membership.compact process.outage",
        apply_us=100_000,
        retain=2,
    ),
    synthetic(
        "driver2",
        "entries are applied during a snapshot switch",
        edit("raft.driver.applier:Applier.hold", "self._holds += 1", "pass"),
        edit("raft.driver.applier:Applier.finish_switch", "self._holds -= 1", "pass"),
        also="membership.compact process.outage disk.slow",
        disk_us=20_000,
        retain=2,
    ),
    synthetic(
        "driver3",
        "a snapshot switch does not wait for staging",
        edit("raft.driver.snapshots:SnapshotJobs._write", "yield from self._stage(self._snapshots, meta)", "pass"),
        edit("raft.driver.lanes:LogLane._switch_is_ready", "switch.meta.id == state.staged_id", "True"),
        retain=2,
    ),
    synthetic(
        "driver4",
        "a batch rejected by a full disk is dropped",
        edit("raft.driver.lanes:WriteLane.begin", "self._retry or self._next()", "self._next()"),
        also="disk.full",
    ),
    synthetic(
        "driver5",
        "applied state counts as synced",
        edit(
            "raft.driver.replica:Replica.state_synced",
            "min(transaction.applied, self._applier.delivered)",
            "self._applier.delivered",
        ),
        retain=2,
    ),
    synthetic(
        "driver6",
        "state is written before its entries",
        edit(
            "raft.driver.lanes:StateLane._is_ready",
            "self._writes.is_synced(self._collected.ticket)",
            "True",
        ),
    ),
    synthetic(
        "driver7",
        "an overwritten proposal gets another entry's result",
        edit("raft.driver.proposals:Proposals.on_applied", "if entry.term > self._newest_term:", "if False:"),
        edit(
            "raft.driver.proposals:Proposals.on_step_down", "if appended.proposal.rejected is not None]:", "if False]:"
        ),
    ),
    synthetic(
        "driver8",
        "a deposed leader reports appended proposals as rejected",
        edit(
            "raft.driver.proposals:Proposals.on_step_down",
            "unknown_outcome_error(leader)",
            'rejection_error("not_leader", leader)',
        ),
    ),
    synthetic(
        "driver9",
        "a read does not wait until its index is applied",
        edit(
            "raft.driver.requests:Requests._on_read_index", "self.when_applied(response.index,", "self.when_applied(0,"
        ),
    ),
    synthetic(
        "driver10",
        "a write counts as synced when its batch starts",
        edit(
            "raft.driver.lanes:LogLane._next",
            "write, purge_to = self.writes.take(), self._purge_index",
            "write, purge_to = self.writes.take(), self._purge_index\n"
            "    self.writes._synced = write.ticket or self.writes._synced",
        ),
    ),
    synthetic(
        "driver11",
        "only the first write of a batch reaches the disk",
        edit(
            "raft.driver.writes:WriteQueue.take",
            "return fx.merge(writes) if writes else fx.Persist(0)",
            "first = writes[0] if writes else fx.Persist(0)\n"
            "    last = writes[-1].ticket if writes else 0\n"
            "    return fx.Persist(last, first.entries, first.truncate_from, first.hard_state, first.repaired)",
        ),
    ),
    synthetic(
        "driver12",
        "a snapshot switch overlaps a state write",
        edit("raft.driver.lanes:LogLane._switch_is_ready", "state.in_flight is None", "True"),
        retain=2,
    ),
    synthetic(
        "driver13",
        "old state changes are written over an installed snapshot",
        edit("raft.driver.lanes:StateLane.start_switch", "self._collected = self._retry = None", "pass"),
        retain=2,
    ),
)
