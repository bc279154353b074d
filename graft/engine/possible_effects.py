"""Steps that have finished without a result, although they may have had an effect that matters.

An `uncertain` step waits for its verdict (`graft.engine.uncertainty`). These do not: their run was cancelled or timed
out, or, under older rules, their flow has received the exception of a lost response. Each leaves a notice instead,
until it succeeds in a retry, is undone or is found to have had no effect. Confirming the effect is not enough, because
a retry may replay the exception that the flow has caught.

A lost response alone (`Step.is_in_doubt`) does not cause an undo. The request may still be in progress, so a refund
could overtake the payment, and a retry would then take the step for undone and pay again.
"""

from __future__ import annotations

from typing import Final

from graft.engine import notices
from graft.engine.records import NONE, Step
from graft.engine.state import State
from graft.statuses import BAD, POSSIBLE_EFFECT, UNUSED_RESULT

UNRESOLVED: Final = "it may have taken effect, but has no result"
CONFIRMED: Final = "it took effect, but its flow did not get the result"
NOT_UNDONE: Final = "it may have taken effect before it failed, and has not been undone"
KIND_NOT_UNDONE: Final = "not_undone"


def step_ended(s: State, step: Step) -> None:
    """Add or withdraw the notice for a step that has just finished, and that of any step which it has undone."""
    run = s.run_of(step)
    if step.status == "succeeded":
        step.is_confirmed = False
        step.is_unchecked = False
        if run.notices:
            withdraw(s, step)
            scope = s.scope_of(step)
            if scope.of != NONE:
                origin = s.steps.get((scope.run, scope.of, s.graph_of(scope).origin(scope.kind, step.ordinal)))
                if origin is not None:
                    withdraw(s, origin)
    elif step.has_unreported_effect and s.node_of(step).action.is_task:
        report(s, step)


def report(s: State, step: Step) -> None:
    """Add the notice for a finished step. A cancelled one that is safe to repeat needs none, since it is undone."""
    run = s.run_of(step)
    if s.node_of(step).effect == "once":
        cause = step.reason if step.error is None else step.error.title
        if step.is_confirmed:
            withdraw(s, step)
            notices.add(s, run, UNUSED_RESULT, f"{CONFIRMED} ({cause})", step)
        else:
            notices.add(s, run, POSSIBLE_EFFECT, f"{UNRESOLVED} ({cause})", step)
    elif step.status in BAD:
        notices.add(s, run, KIND_NOT_UNDONE, NOT_UNDONE, step)


def withdraw(s: State, step: Step) -> None:
    for kind in (POSSIBLE_EFFECT, UNUSED_RESULT, KIND_NOT_UNDONE):
        notices.withdraw(s, s.run_of(step), kind, step)
