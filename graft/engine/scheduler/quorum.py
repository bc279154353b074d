"""The protection of the Raft quorum from a step that kills its members, and from a shutdown of all of them.

A step that exceeds a container's memory can take its member with it, and would then move on to the next one before the
first is back. So once it has lost two members in a row, its line admits no voter while a voter is down
(`Placement.peek`). The wait is limited, since that voter may never return and the step may be innocent.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from graft.engine.records import Member, Step
from graft.engine.scheduler import deadlines
from graft.engine.state import State
from graft.statuses import LOST_MEMBER

# Changing either of these needs new rules.
SUSPICIOUS_LOSSES: Final = 2
WAIT_MS: Final = 60_000


def count_loss(s: State, step: Step) -> None:
    """Record that a member was lost while it ran a step. An app's step runs elsewhere, so it is not the cause."""
    if not step.release and any(member.is_voter for member in s.members.values()):
        s.edit(step)
        step.lost_members += 1


def describe_loss(step: Step) -> str:
    """Return the reason of a step that is requeued after the loss of its member."""
    if step.lost_members < SUSPICIOUS_LOSSES:
        return LOST_MEMBER
    suspicion = "the step may be the cause, so check its memory use"
    return f"{LOST_MEMBER}: its member went down, {step.lost_members} times in a row; {suspicion}"


def bind(s: State, step: Step) -> None:
    """Start the wait of a suspicious step that is about to enter the queue."""
    if step.lost_members < SUSPICIOUS_LOSSES:
        return
    left_ms = deadlines.time_left(s, step)
    wait_ms = WAIT_MS if left_ms is None else min(WAIT_MS, left_ms // 2)
    postpone(s, step, s.time_of(step.run) + wait_ms)


def postpone(s: State, step: Step, until: int) -> None:
    s.edit(step)
    step.spares_voters_until = until
    s.set_timer(until, step.run, step.scope, step.ordinal)


def expire(s: State, step: Step) -> None:
    """Let a step start on a voter although another is down."""
    with s.changing_line(step):
        step.spares_voters_until = 0


def dependents(s: State, voter: str, voters: Collection[str]) -> list[Member]:
    """Return the members with attempts that would lose their leases if `voter` left, with all that are stopping."""
    others = [member for member in s.members.values() if member.live and member.id != voter]
    remaining = sum(member.id in voters and not member.stopping for member in others)
    if voter not in voters or remaining > len(voters) // 2:
        return []
    return [member for member in others if s.attempts.get(member.id)]
