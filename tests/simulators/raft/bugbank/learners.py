"""Bugs that promote learners too early or never."""

from __future__ import annotations

from typing import Final

from tests.simulators.raft.bugbank.mutation import Bug, edit, synthetic

BUGS: Final[tuple[Bug, ...]] = (
    synthetic(
        "learner1",
        "a learner is promoted immediately",
        edit("raft.membership.joint_consensus:promote_learners", "and s.lead.progress[m.id].caught_up", ""),
        edit("raft.membership.changes:_promote", "member.id not in caught_up:", "False:"),
    ),
    synthetic(
        "learner2",
        "a new member votes at once",
        edit(
            "raft.membership.changes:_add",
            "INITIAL_ROLES[change.role]",
            'INITIAL_ROLES[change.role].replace("learner", "voter")',
        ),
    ),
    synthetic(
        "learner3",
        "any reply ends a catch-up round",
        edit(
            "raft.membership.joint_consensus:track_catch_up",
            "if p.round_target and p.match < p.round_target:",
            "if False:",
        ),
    ),
    synthetic(
        "learner4",
        "a catch-up round has no time limit",
        edit(
            "raft.membership.joint_consensus:track_catch_up",
            "p.caught_up = elapsed < s.config.promotion_rounds_seconds",
            "p.caught_up = True",
        ),
    ),
    synthetic(
        "learner5",
        "a new member starts as caught up",
        edit("raft.replication.progress:Progress.__init__", "self.caught_up = False", "self.caught_up = True"),
    ),
    synthetic(
        "learner6",
        "a catch-up round targets the learner's own match index",
        edit(
            "raft.membership.joint_consensus:track_catch_up", "p.round_target = s.log.last", "p.round_target = p.match"
        ),
    ),
    synthetic(
        "learner7",
        "installing a snapshot counts as catching up",
        edit(
            "raft.leader:handle_snapshot_reply",
            'p.transition("installed", s.now)',
            'p.transition("installed", s.now)\n            p.caught_up = True',
        ),
    ),
    synthetic(
        "learner8",
        "manual promotion skips the catch-up check",
        edit("raft.membership.changes:_promote", "member.id not in caught_up:", "False:"),
    ),
    synthetic(
        "learner9",
        "every follower is reported as caught up",
        edit("raft.membership.changes:caught_up_ids", "if p.caught_up", ""),
    ),
    synthetic(
        "learner10",
        "a caught-up learner is not promoted",
        edit("raft.membership.joint_consensus:promote_learners", "if ready:", "if len(ready) > 1:"),
    ),
    synthetic(
        "learner11",
        "a catch-up round's start time is not recorded",
        edit("raft.membership.joint_consensus:track_catch_up", "p.round_started = s.now", "p.round_started = 0.0"),
    ),
    synthetic(
        "learner12",
        "a catch-up round's end time is not recorded",
        edit("raft.replication.progress:Progress.record_ack", "self.match_at = now", "pass"),
    ),
)
