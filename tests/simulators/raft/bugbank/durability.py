"""Durability bugs, which only a crash between a write, its sync and its acknowledgement exposes."""

from __future__ import annotations

from typing import Final

from tests.simulators.raft.bugbank.mutation import Bug, edit, synthetic

BUGS: Final[tuple[Bug, ...]] = (
    synthetic(
        "gap1",
        "a vote request is sent before the self-vote is synced",
        edit("raft.outbox:request_waits", "return not request.pre_vote", "return False"),
    ),
    synthetic(
        "gap2", "a term is stored without its vote", edit("raft.state:RaftState.hard_state", "self.vote", "None")
    ),
    synthetic(
        "gap3",
        "a vote in the current term is not stored",
        edit("raft.election:grant_vote", "s.hard_dirty = True", "pass"),
    ),
    synthetic(
        "gap4",
        "entries are stored without their term runs",
        edit("raft.state:RaftState.emit_write", "self.hard_dirty or log.runs_changed else", "self.hard_dirty else"),
    ),
    synthetic(
        "gap5",
        "held messages survive a term change",
        edit("raft.state:RaftState.set_term", "self.effects.append(DropHeld())", "pass"),
    ),
    synthetic(
        "gap6",
        "a message waits for the previous write instead of its own",
        edit("raft.state:RaftState.emit_sends", "last = self.ticket if", "last = self.ticket - 1 if"),
    ),
    synthetic(
        "gap7",
        "merging writes loses the hard state",
        edit("raft.effects:merge", "hard_state = persist.hard_state or hard_state", "hard_state = persist.hard_state"),
    ),
    synthetic(
        "gap8",
        "the later of two merged truncations wins",
        edit("raft.effects:merge", "truncate = cut if truncate is None else min(truncate, cut)", "truncate = cut"),
        harmless="a second truncation in one batch reaches the store only if it is below the first",
    ),
    synthetic(
        "gap9",
        "a configuration is not stored with its entry",
        edit("raft.membership.configurations:adopt", "s.hard_dirty = True", "pass"),
    ),
    synthetic(
        "gap10",
        "a version is not stored with its entry",
        edit("raft.membership.versions:adopt", "s.hard_dirty = True", "pass"),
    ),
    synthetic(
        "gap11",
        "the self-vote counts before it is synced",
        edit("raft.election:count_own_vote", "0 < s.vote_ticket <= s.synced and", "True and"),
        also="membership.transfer disk.slow",
        disk_us=20_000,
    ),
    synthetic(
        "gap12",
        "a leader counts its unsynced entries",
        edit("raft.replication.commit:own_match", "return s.log.durable if", "return s.log.submitted if"),
    ),
    synthetic(
        "gap13",
        "held messages are released one ticket early",
        edit("raft.driver.writes:WriteQueue.mark_synced", "[0][0] <= self._synced", "[0][0] <= self._synced + 1"),
    ),
    synthetic(
        "gap14",
        "a write counts as synced one ticket early",
        edit("raft.log:Log.acknowledge", "pending[0][0] <= ticket", "pending[0][0] <= ticket + 1"),
    ),
    synthetic(
        "gap16",
        "a snapshot is acknowledged before it is installed",
        edit("raft.outbox:snapshot_waits", "return reply.installed and reply.match > log.durable", "return False"),
    ),
    synthetic(
        "gap17",
        "a configuration rollback is not stored",
        edit("raft.membership.configurations:roll_back", "s.hard_dirty = True", "pass"),
        harmless="a truncation changes the term runs, which rewrites the whole hard state",
    ),
    synthetic(
        "gap18",
        "entries left by an unfinished purge get the wrong term",
        edit("raft.log:Log.__init__", "first = max(first, runs[0][0] + 1)", "first = first"),
        also="membership.grow process.crash_at_sync",
        disk_us=20_000,
        retain=2,
    ),
)
