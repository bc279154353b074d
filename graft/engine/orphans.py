"""Orphans: attempts of `once` steps that were lost with their member, and may still be running.

An expired lease does not prove that an attempt is dead. A frozen machine enforces no lease, and when it thaws, its
attempts race with whatever kills them. So an incarnation that ends with such attempts stays in `Meta.unconfirmed` until
its member reports that they have stopped (`ConfirmStopped`), and each step names it in `Step.orphan`. The list is not
part of a run or a member, because it has to outlast both: a cancelled run can be retried after the member was removed.

Incarnations that registered without an `origin` could never be confirmed, and are not tracked.
"""

from __future__ import annotations

from graft.engine.records import Member, Step
from graft.engine.state import State


def track(s: State, member: Member) -> None:
    """Record that the live incarnation of `member` ends, if it leaves orphans."""
    attempts = (s.steps[key] for key in s.attempts.get(member.id, ()))
    if member.live and member.origin and any(s.node_of(step).effect == "once" and not step.job for step in attempts):
        s.meta.unconfirmed = (*s.meta.unconfirmed, (member.incarnation, member.id, member.origin))


def confirm(s: State, incarnation: int) -> None:
    """Record that no attempt of `incarnation` runs any more."""
    s.meta.unconfirmed = tuple(entry for entry in s.meta.unconfirmed if entry[0] != incarnation)
    for member in s.members.values():
        if member.incarnation == incarnation:  # its successor has not registered yet
            s.edit(member)
            member.origin = ""


def unconfirmed_member(s: State, incarnation: int) -> str | None:
    """Return the member on which attempts of an ended incarnation may still be running, if any."""
    return next((member for ended, member, _ in s.meta.unconfirmed if ended == incarnation), None)


def blocking_member(s: State, step: Step) -> str | None:
    """Return the member whose confirmation is needed before `step` may be repeated or undone, if any."""
    return None if not step.orphan or s.node_of(step).trust_check else unconfirmed_member(s, step.orphan)


def runs_of(s: State, incarnation: int) -> list[int]:
    """Return the live runs in which `incarnation` left orphans."""
    affected = {step.run for step in s.steps.values() if step.orphan == incarnation}
    return [run.no for run in s.live_runs() if run.no in affected]
