"""Bugs in the timing and reported outcome of leadership transfers."""

from __future__ import annotations

from typing import Final

from tests.simulators.raft.bugbank.mutation import Bug, edit, synthetic

BUGS: Final[tuple[Bug, ...]] = (
    synthetic(
        "transfer1",
        "a transfer's deadline is ignored",
        edit("raft.transfer:tick", "if s.now >= transfer.deadline or", "if"),
    ),
    synthetic(
        "transfer2",
        "a transfer has no deadline",
        edit("raft.transfer:handle_transfer_request", "s.now + s.config.election_timeout_seconds", 'float("inf")'),
    ),
    synthetic("transfer3", "the transfer timer never runs", edit("raft.leader:tick", "transfer.tick(s)", "pass")),
    synthetic(
        "transfer4",
        "an aborted transfer continues",
        edit("raft.transfer:tick", "s.lead.transfer = None", "pass"),
    ),
    synthetic(
        "transfer5",
        "the wait for a transfer's outcome never times out",
        edit(
            "raft.transfer:expire_handover",
            "if s.handover is not None and s.now >= s.handover.deadline:",
            "if False:",
        ),
    ),
    synthetic(
        "transfer6",
        "the handover deadline is not scheduled",
        edit("raft.core:Raft.next_deadline", "due = s.handover.deadline", "pass"),
        harmless="the election timeout expires first, and also checks the transfer",
    ),
    synthetic(
        "transfer7",
        "a new leader does not complete the handover",
        edit("raft.transfer:complete_handover", "if s.handover is not None:", "if False:"),
    ),
    synthetic(
        "transfer8",
        "a deposed leader loses track of its transfer",
        edit("raft.transfer:handle_step_down", "s.handover = s.lead.transfer", "pass"),
    ),
    synthetic(
        "transfer9",
        "proposals are rejected after a failed transfer",
        edit(
            "raft.replication.proposals:rejection_reason",
            "if s.lead.transfer is not None:",
            "if s.lead.transfer is not None or s.lead.sent_timeout_now:",
        ),
    ),
    synthetic(
        "transfer10",
        "TimeoutNow is sent before the target has caught up",
        edit("raft.transfer:advance", ".match == s.log.last", ".match >= 0"),
    ),
    synthetic(
        "transfer11",
        "TimeoutNow is not retransmitted",
        edit("raft.transfer:tick", "elif transfer.sent:", "elif False:"),
        harmless="a lost message only makes the transfer time out, which violates no guarantee",
    ),
    synthetic(
        "transfer12",
        "any new leader counts as a successful transfer",
        edit("raft.transfer:complete_handover", '"" if leader == s.handover.target else "deposed"', '""'),
    ),
    synthetic(
        "transfer13",
        "a non-voter is accepted as the target",
        edit(
            "raft.transfer:_rejection_reason",
            'if target is None or s.view.role_of(target) != "voter":',
            "if target not in s.lead.progress:",
        ),
        learners=1,
        also="membership.transfer",
    ),
)
