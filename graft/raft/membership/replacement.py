"""Voter replacement, in which the old voters stay until the new ones have caught up.

Applying "remove a, add d" at once would leave a three-voter cluster with no fault tolerance until d caught up, and
could not replace a sole voter. Instead, new voters join as learners, and one joint step (thesis 4.3) later promotes
them and applies the rest of the request.

The rest is deliberately not logged, or another leader could apply it long after the caller saw a failure. A leader that
steps down responds `deposed`, and repeating the request resumes with the existing learners.
"""

from __future__ import annotations

from collections.abc import Sequence

from graft.raft.effects import AnswerRequest
from graft.raft.events import MembershipChange
from graft.raft.membership import changes
from graft.raft.membership.changes import InvalidChange
from graft.raft.pending import Replacement
from graft.raft.records import Configuration
from graft.raft.state import RaftState

REMOVAL_OPS = frozenset({"remove", "demote"})


def split_changes(
    changes: Sequence[MembershipChange],
) -> tuple[tuple[MembershipChange, ...], tuple[MembershipChange, ...]]:
    """Split changes into voter additions and the rest. The first part is empty if nothing has to wait for it."""
    additions = tuple(change for change in changes if change.op == "add" and change.role in ("voter", "learner"))
    rest = tuple(change for change in changes if change not in additions)
    return (additions, rest) if any(change.op in REMOVAL_OPS for change in rest) else ((), tuple(changes))


def start(
    s: RaftState, request: int, additions: tuple[MembershipChange, ...], rest: tuple[MembershipChange, ...]
) -> str:
    """Add any missing learners, and return the reason for rejection or "" on success.

    Raises `InvalidChange` if either this step or the final one is invalid.
    """
    if s.lead.replacement is not None:
        return "busy"
    old = s.view.configuration
    missing = [change for change in additions if not is_added(old, change)]
    with_learners = changes.plan(old, missing, ()) if missing else old
    changes.plan(
        with_learners,
        last_step(with_learners, additions, rest),
        {*changes.caught_up_ids(s), *(c.id for c in additions)},
    )
    if not changes.is_reachable(s, with_learners):
        return "quorum_unreachable"
    s.lead.replacement = Replacement(request, additions, rest, s.now)
    if missing:
        changes.propose(s, with_learners)
    else:
        advance(s)
    return ""


def is_added(configuration: Configuration, addition: MembershipChange) -> bool:
    """Return whether an earlier request already added this incarnation as a learner or voter."""
    member = configuration.find(addition.id)
    return member is not None and member.incarnation == addition.incarnation and member.role in ("voter", "learner")


def last_step(
    configuration: Configuration, additions: Sequence[MembershipChange], rest: Sequence[MembershipChange]
) -> tuple[MembershipChange, ...]:
    """Return the changes to apply after catch-up, skipping learners that were promoted manually."""
    voters = {member.id for member in configuration.members if member.role == "voter"}
    promoted = (
        MembershipChange("promote", change.id, change.incarnation) for change in additions if change.id not in voters
    )
    return (*promoted, *rest)


def advance(s: RaftState) -> None:
    """Propose the final step if all new voters are ready."""
    waiting = s.lead.replacement
    if waiting is None or changes.rejection_reason(s):
        return
    try:
        new = changes.plan(
            s.view.configuration,
            last_step(s.view.configuration, waiting.additions, waiting.rest),
            changes.caught_up_ids(s),
        )
    except InvalidChange as error:
        reason = str(error.args[0])
        if reason != "not_caught_up" or is_unresponsive(s, waiting):
            abort(s, reason)
        return
    if changes.is_reachable(s, new):
        s.lead.replacement = None
        s.lead.change_request = waiting.request
        changes.propose(s, new)
    elif s.now - waiting.since > s.config.hold_silence_seconds:
        abort(s, "quorum_unreachable")


def is_unresponsive(s: RaftState, waiting: Replacement) -> bool:
    """Return whether a new voter has been unresponsive for too long."""
    reply_times = [
        s.lead.progress[change.id].last_reply_at for change in waiting.additions if change.id in s.lead.progress
    ]
    return s.now - max(waiting.since, min(reply_times, default=0.0)) > s.config.hold_silence_seconds


def abort(s: RaftState, reason: str) -> None:
    """Abort the replacement. Its learners remain and are promoted as usual."""
    if s.lead.replacement is not None:
        s.emit(AnswerRequest(s.lead.replacement.request, reason, s.leader))
        s.lead.replacement = None
