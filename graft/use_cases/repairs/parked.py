"""The steps of an unfinished run that wait for a retry. Callers need them too, so this imports no engine."""

from __future__ import annotations

from graft.api.json_records import walk_steps
from graft.api.runs import RunView, StepView
from graft.reasons import parse_reason
from graft.use_cases.explanations.unschedulable import is_unplaceable


def parked_steps(view: RunView) -> list[StepView]:
    """Return the steps that a manual retry continues: they gave up, or wait for an abandoned thread."""
    waiting = [step for step in walk_steps(view.steps) if step.status == "waiting" and step.due_at is None]
    waiting = [step for step in waiting if not step.awaits_run]
    return [
        step
        for step in waiting
        if not (is_unplaceable(step) or step.is_suspended or parse_reason(step.reason).awaits_answer)
    ]
