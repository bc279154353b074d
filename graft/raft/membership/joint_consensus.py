"""Membership changes by joint consensus (thesis 4.3), with learner catch-up (4.2.1) and leader removal (4.2.2).

A change of voters goes C_old -> C_old,new -> C_new; the leader appends C_new once the joint configuration commits.
Changes to non-voters need no joint step.

Single-server changes (thesis 4.1) would save one entry, but they are unsafe before the leader commits in its term (the
2015 bug) and cannot replace a member without a fragile intermediate configuration.
"""

from __future__ import annotations

from graft.raft import corruption, transfer
from graft.raft.effects import AnswerRequest, ReportMembership
from graft.raft.events import MembershipChange, MembershipChangeRequested
from graft.raft.membership import changes, recovery, replacement
from graft.raft.membership.changes import InvalidChange
from graft.raft.messages import Heartbeat
from graft.raft.records import Configuration
from graft.raft.replication import followers, proposals
from graft.raft.replication.progress import Progress
from graft.raft.roles import become_follower
from graft.raft.state import RaftState


def handle_change_request(s: RaftState, event: MembershipChangeRequested) -> None:
    reason = changes.rejection_reason(s)
    if not reason:
        additions, rest = replacement.split_changes(event.changes)
        try:
            if additions:
                reason = replacement.start(s, event.request, additions, rest)
            else:
                reason = _start_change(
                    s, event.request, changes.plan(s.view.configuration, rest, changes.caught_up_ids(s))
                )
        except InvalidChange as error:
            reason = str(error.args[0])
    if reason:
        s.emit(AnswerRequest(event.request, reason, s.leader))


def _start_change(s: RaftState, request: int, new: Configuration) -> str:
    if not changes.is_reachable(s, new):
        return "quorum_unreachable"
    s.lead.change_request = request
    changes.propose(s, new)
    return ""


def track_catch_up(s: RaftState, p: Progress) -> None:
    """Track a learner's catch-up rounds (thesis 4.2.1).

    Each round replicates the entries present at its start. The learner has caught up once a round takes less than an
    election timeout. A round with no entries takes zero time, however late the next reply is.
    """
    if p.round_target and p.match < p.round_target:
        return
    if p.round_target:
        elapsed = max(0.0, p.match_at - p.round_started)
        p.caught_up = elapsed < s.config.promotion_rounds_seconds
    p.round_target = s.log.last
    p.round_started = s.now
    if p.caught_up:
        resume_changes(s)


def tick(s: RaftState) -> None:
    """Expire departing members, and resume changes that were waiting for another change or a repair."""
    for id in [id for id, removed in s.lead.departing.items() if removed.until is not None and s.now >= removed.until]:
        followers.untrack(s, id)
    if s.view.configuration.joint:
        handle_commit(s)
    resume_changes(s)


def resume_changes(s: RaftState) -> None:
    """Apply the changes that were waiting for learners to catch up."""
    replacement.advance(s)
    promote_learners(s)


def promote_learners(s: RaftState) -> None:
    """Promote caught-up learners, except those in a pending replacement, which are promoted together."""
    if changes.rejection_reason(s):
        return
    ready = [
        MembershipChange("promote", m.id)
        for m in s.view.configuration.members
        if m.role == "learner" and m.id in s.lead.progress and s.lead.progress[m.id].caught_up
        if s.lead.replacement is None or not s.lead.replacement.adds(m.id)
    ]
    if ready:
        new = changes.plan(s.view.configuration, ready, changes.caught_up_ids(s))
        if changes.is_reachable(s, new):
            changes.propose(s, new)


def awaits_commit(s: RaftState) -> bool:
    """Return whether a configuration is waiting for the commit index to advance."""
    if s.configuration_committed < s.configurations[-1][0]:
        return True
    return s.role == "leader" and bool(s.view.configuration.outgoing or s.lead.change_request is not None)


def handle_commit(s: RaftState) -> None:
    """Report newly committed configurations and continue the pending change."""
    index = s.configurations[-1][0]
    if s.configuration_committed < s.commit:
        for at_index, configuration in s.configurations:
            if s.configuration_committed < at_index <= s.commit:
                s.emit(ReportMembership(configuration, at_index, True))
        s.configuration_committed = s.commit
    recovery.handle_commit(s)
    if s.role != "leader" or index > s.commit or not proposals.committed_in_term(s):
        return
    if s.view.configuration.joint:
        if not corruption.blocks_apply(s):
            changes.propose(s, changes.leave_joint(s.view.configuration))
        return
    _finish_change(s)


def _finish_change(s: RaftState) -> None:
    """Complete the change now that its final configuration is committed."""
    if s.lead.change_request is not None:
        s.emit(AnswerRequest(s.lead.change_request, "", s.id))
        s.lead.change_request = None
    followers.handle_removal_committed(s)
    if not s.view.is_voter:
        for id in s.lead.departing:  # final notice; the next leader tracks them if its log still lists them
            s.send(id, Heartbeat, commit=min(s.commit, s.lead.progress[id].match), round=0)
        step_down(s)
    else:
        resume_changes(s)


def step_down(s: RaftState) -> None:
    """Step down after committing a configuration in which this leader is not a voter (thesis 4.2.2)."""
    target = transfer.best_target(s, s.view.voters[0])
    # In a failover under load, the last entries are still in flight. They normally arrive before this message does.
    is_failover = s.view.role_of(s.id) == "standby"
    if target is not None and (is_failover or s.lead.progress[target].match == s.log.last):
        transfer.send_timeout_now(s, target)
    become_follower(s, "stepped_down", s.term, None)
