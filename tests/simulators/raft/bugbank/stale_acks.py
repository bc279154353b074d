"""Bugs that acknowledge overwritten or mismatched entries."""

from __future__ import annotations

from typing import Final

from tests.simulators.raft.bugbank.mutation import Bug, edit, synthetic

BUGS: Final[tuple[Bug, ...]] = (
    synthetic(
        "ack1",
        "replies from an older term are counted",
        edit("raft.core:_check_reply_term", "return type(m) in ANY_TERM", "return True"),
        also="membership.campaign net.clog",  # needs a member to lead again before a stale reply arrives
    ),
    synthetic(
        "ack2",
        "truncation does not lower the durable index",
        edit("raft.log:Log.truncate", "self.durable = min(self.durable, self.last)", "pass"),
    ),
    synthetic(
        "ack3",
        "a clipped write covers one entry too many",
        edit("raft.log:clip", "write[1] = min(write[1], last)", "write[1] = min(write[1], last + 1)"),
    ),
    synthetic(
        "ack4",
        "a follower acknowledges entries beyond the match",
        edit("raft.replication.receiver:handle_append_entries", "match = prev + len(entries)", "match = log.last"),
    ),
    synthetic(
        "ack5",
        "the consistency check ignores the term",
        edit(
            "raft.replication.receiver:handle_append_entries",
            "prev > log.last or log.term_at(prev) != m.prev_term",
            "prev > log.last",
        ),
    ),
    synthetic(
        "ack6",
        "conflict detection ignores the term",
        edit("raft.log:Log.first_conflict", "or self.term_at(entry.index) != entry.term", ""),
    ),
    synthetic(
        "ack7",
        "a heartbeat's commit index exceeds the match index",
        edit("raft.rounds:broadcast_heartbeat", "commit = min(s.commit, p.match)", "commit = s.commit"),
    ),
    synthetic(
        "ack8",
        "a stale reply lowers the match index",
        edit(
            "raft.replication.progress:Progress.record_ack",
            "advanced = match > self.match",
            "advanced = match != self.match",
        ),
    ),
    synthetic(
        "ack9",
        "replies from another incarnation are counted",
        edit(
            "raft.membership.configurations:is_known",
            "return incarnation_of(s, id) == incarnation",
            "return incarnation_of(s, id) is not None",
        ),
    ),
    synthetic(
        "ack11",
        "a snapshot reply acknowledges the whole log",
        edit(
            "raft.replication.snapshot_install:_reply",
            "match = s.commit if installed else 0",
            "match = s.log.last if installed else 0",
        ),
        also="membership.compact",
        retain=2,
    ),
    synthetic(
        "ack12",
        "replacement entries are not written after a truncation",
        edit("raft.log:Log.truncate", "self.submitted = min(self.submitted, self.last)", "pass"),
    ),
)
