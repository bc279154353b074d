"""Doubt: a step whose attempt was lost, stopped or cut off may have had its effect or not.

A step with `effect = "once"` is not tried again then. It is `uncertain` until its `check` says, or a person, whether
the effect happened. The check is a step of its own, in a scope that the uncertain step opens. Its result is that of the
step, unless it is `false` (it did not happen) or `null` (it cannot tell). A check that skips itself, or finds nothing
where it asks, says that it did not happen.
"""

from __future__ import annotations

from graft.engine import steps
from graft.engine.commands import ResolveStep
from graft.engine.records import NONE, Scope, Step, digest
from graft.engine.state import State
from graft.statuses import CANNOT_TELL, CHECK_SAYS, RESOLVED

NO, UNKNOWN = digest(b"false"), digest(b"null")  # results of a check
NOT_FOUND = ("http.404", "http.410")
UNDER_WAY = "the check of the step is under way: it may know whether the step happened"
NOT_IN_DOUBT = "the step is neither in doubt nor parked"


def ask(s: State, step: Step) -> None:
    """Run the check of an uncertain step; without one only a person knows."""
    if step.status != "uncertain":
        return  # cancelled by something earlier on the agenda
    block = s.graph_of(s.scope_of(step)).checks.get(s.node_number(step))
    if block is not None:
        s.agenda.append((steps.FILL, steps.open_scope(s, step, block)))
    else:
        s.call_hook("waiting", s.run_of(step), step)


def answered(s: State, step: Step, check: Scope) -> None:
    """The check of a step has ended."""
    answer = s.steps[check.run, check.no, 0]
    is_absent = answer.error is not None and answer.error.type in NOT_FOUND
    if answer.status == "skipped" or answer.out == NO or is_absent:
        _begin_again(s, step, f"{CHECK_SAYS}that it did not happen")
    elif answer.status == "succeeded" and answer.out != UNKNOWN:
        steps.finish(s, step, "succeeded", f"{CHECK_SAYS}that it happened")
    else:
        why = f": {answer.reason}" if answer.reason else ""
        s.move(step, "doubt", f"{CANNOT_TELL}{why}"[:200])
        s.call_hook("waiting", s.run_of(step), step)


def resolve(s: State, command: ResolveStep) -> str | None:
    """A person says whether the effect of a step in doubt, or of one that gave up, happened."""
    step = s.steps.get((command.run, command.scope, command.ordinal))
    if step is None or not (step.status == "uncertain" or s.is_parked(step)):
        return NOT_IN_DOUBT
    if s.is_open(step):
        return UNDER_WAY
    why = command.why or RESOLVED
    s.edit(step)
    step.child = NONE  # what the check said does not count
    if command.did:
        value = command.value or (None if step.out else b"null")  # of an earlier generation there may be a result
        steps.finish(s, step, "succeeded", why, value=value)
    elif step.attempt:
        step.doubt = False
        steps.renew(s, step, why)
    else:
        _begin_again(s, step, why)
    return None


def _begin_again(s: State, step: Step, reason: str) -> None:
    """It is known that a step in doubt did not happen. One that only an earlier generation began is decided now."""
    s.edit(step)
    step.doubt = False
    if step.attempt:
        steps.repeat(s, step, reason, step.error)
    else:
        step.child = NONE
        steps.become_ready(s, step)
