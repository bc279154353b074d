"""Bugs that let removed members keep leading or campaigning."""

from __future__ import annotations

from typing import Final

from tests.simulators.raft.bugbank.mutation import Bug, edit, synthetic

BUGS: Final[tuple[Bug, ...]] = (
    synthetic(
        "removed1",
        "a removed leader does not step down",
        edit("raft.membership.joint_consensus:_finish_change", "if not s.view.is_voter:", "if False:"),
    ),
    synthetic(
        "removed2",
        "a removed leader sends TimeoutNow but keeps leading",
        edit("raft.membership.joint_consensus:step_down", 'become_follower(s, "stepped_down", s.term, None)', "pass"),
    ),
    synthetic(
        "removed3",
        "a non-voter campaigns",
        edit("raft.election:may_campaign", "return s.view.index > s.commit and was_voter(s)", "return True"),
    ),
    synthetic(
        "removed5",
        "a leader does not finish an inherited change",
        edit(
            "raft.membership.joint_consensus:handle_commit",
            "    _finish_change(s)",
            "    if s.lead.change_request is not None:\n        _finish_change(s)",
        ),
    ),
    synthetic(
        "removed6",
        "every member considers itself a voter",
        edit(
            "raft.view:View.__init__",
            "self.is_voter = is_member and (self_id in incoming or self_id in outgoing)",
            "self.is_voter = is_member",
        ),
    ),
    synthetic(
        "removed7",
        "a change is finished before it is committed",
        edit(
            "raft.membership.joint_consensus:handle_commit",
            "index > s.commit or not proposals.committed_in_term(s)",
            "not proposals.committed_in_term(s)",
        ),
    ),
    synthetic(
        "removed8",
        "a joint configuration is never left",
        edit(
            "raft.membership.joint_consensus:handle_commit",
            "changes.propose(s, changes.leave_joint(s.view.configuration))",
            "pass",
        ),
    ),
    synthetic(
        "removed9",
        "a demoted leader steps down only if members are departing",
        edit(
            "raft.membership.joint_consensus:_finish_change",
            "if not s.view.is_voter:",
            "if not s.view.is_voter and s.lead.departing:",
        ),
    ),
    synthetic(
        "removed10",
        "a removed member is tracked forever",
        edit("raft.replication.followers:handle_round_ack", "untrack(s, p.id)", "pass"),
        edit(
            "raft.replication.followers:handle_removal_committed",
            "s.now + s.config.election_timeout_seconds",
            "float('inf')",
        ),
    ),
    synthetic(
        "removed11",
        "a leader misses the commit of an inherited change",
        edit(
            "raft.membership.joint_consensus:awaits_commit",
            "if s.configuration_committed < s.configurations[-1][0]:",
            "if False:",
        ),
    ),
)
