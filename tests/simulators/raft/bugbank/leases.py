"""Bugs in the duration, invalidation and renewal of leader leases."""

from __future__ import annotations

from typing import Final

from tests.simulators.raft.bugbank.mutation import Bug, edit, leak_across_terms, synthetic

BUGS: Final[tuple[Bug, ...]] = (
    synthetic(
        "lease1",
        "clock drift is ignored",
        edit("raft.rounds:lease_seconds", "/ (1.0 + s.config.max_clock_drift)", ""),
        lease_reads=True,
    ),
    synthetic(
        "lease2",
        "a lease lasts for two timeouts",
        edit(
            "raft.rounds:lease_seconds",
            "return s.config.election_timeout_seconds",
            "return 2 * s.config.election_timeout_seconds",
        ),
        lease_reads=True,
    ),
    synthetic(
        "lease3",
        "a lease outlives a change of configuration",
        edit("raft.replication.followers:update_tracked", "s.lead.lease_until = None", "pass"),
        edit("raft.replication.followers:update_tracked", "s.lead.lease_from_round = s.lead.round + 1", "pass"),
        lease_reads=True,
    ),
    synthetic(
        "lease4",
        "a lease is extended by rounds from before the configuration",
        edit("raft.replication.followers:update_tracked", "s.lead.lease_from_round = s.lead.round + 1", "pass"),
        lease_reads=True,
    ),
    synthetic(
        "lease5",
        "a lease outlives the request for a transfer",
        edit("raft.rounds:lease_valid", "and s.lead.transfer is None", ""),
        edit("raft.transfer:handle_transfer_request", "s.lead.lease_until = None", "pass"),
        edit("raft.rounds:lease_valid", "and not s.lead.sent_timeout_now", ""),
        edit("raft.transfer:send_timeout_now", "s.lead.lease_until = None", "pass"),
        lease_reads=True,
    ),
    synthetic(
        "lease6",
        "a lease is used again after a transfer that failed",
        edit("raft.rounds:lease_valid", "and not s.lead.sent_timeout_now", ""),
        lease_reads=True,
    ),
    synthetic(
        "lease7",
        "a lease is never extended",
        edit(
            "raft.rounds:extend_lease",
            "s.lead.lease_until = until if s.lead.lease_until is None else max(until, s.lead.lease_until)",
            "s.lead.lease_until = until if s.lead.lease_until is None else s.lead.lease_until",
        ),
        lease_reads=True,
    ),
    synthetic(
        "lease8",
        "a lease starts at the quorum's reply",
        edit("raft.rounds:extend_lease", "until = round_start_time(s, round)", "until = s.now"),
        lease_reads=True,
    ),
    synthetic(
        "lease9",
        "followers never promise a lease",
        edit(
            "raft.replication.receiver:send_heartbeat_reply",
            "lease = s.config.lease_reads and s.config.check_quorum",
            "lease = False",
        ),
        lease_reads=True,
    ),
    synthetic(
        "lease10",
        "replies without a promise extend the lease",
        edit("raft.rounds:extend_lease", "p.lease_round", "p.round"),
        lease_reads=True,
    ),
    synthetic(
        "lease11",
        "a lease outlives its term",
        leak_across_terms("lease_until"),
        lease_reads=True,
        harmless="an election outlasts any remaining lease, and a transfer ends it",
    ),
    synthetic(
        "lease12",
        "a transfer disables leases in later terms",
        leak_across_terms("sent_timeout_now"),
        lease_reads=True,
    ),
    synthetic(
        "lease13",
        "a lease is used before anything is committed in the term",
        edit("raft.rounds:lease_valid", "and may_read(s)", ""),
        lease_reads=True,
    ),
    synthetic(
        "lease14",
        "the voting delay after a restart is too short",
        edit("raft.timing:grace_seconds", "return 2 *", "return 0.5 *"),
        lease_reads=True,
    ),
    synthetic(
        "lease15",
        "a promise for an already confirmed round is not applied",
        edit("raft.leader:handle_heartbeat_reply", "elif extends_lease:", "elif False:"),
        election_seconds=0.3,
        heartbeat_seconds=0.15,
        think_us=10_000,
        lease_reads=True,
    ),
    synthetic(
        "lease16",
        "round start times outlive their term",
        leak_across_terms("round_times"),
        lease_reads=True,
    ),
)
