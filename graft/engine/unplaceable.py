"""Steps that stop waiting for a member because of an affinity obstacle (`graft.engine.scheduler.obstacles`).

An ordinary step fails only if the obstacle is permanent, so a planned failover fails no run. An undo or a check gives
up at any obstacle, because it would block the cancellation or resolution that is the user's way out.
"""

from __future__ import annotations

from graft.engine import errors, steps
from graft.engine.records import NONE, Step
from graft.engine.scheduler.obstacles import Obstacle, find_obstacle
from graft.engine.state import State
from graft.plan.error_types import UNPLACEABLE_ERROR
from graft.statuses import GAVE_UP, UNPLACEABLE


def fatal_obstacle(s: State, step: Step) -> Obstacle | None:
    """Return the obstacle at which an unplaceable step gives up, or None if it waits."""
    if step.affinity is None or (obstacle := find_obstacle(step.affinity.required.constraints, s.members)) is None:
        return None
    return obstacle if obstacle.is_permanent or s.graph_of(s.scope_of(step)).role != "body" else None


def give_up(s: State, step: Step, obstacle: Obstacle) -> None:
    """Fail a dequeued step. An undo is parked instead, since only a user may abandon it."""
    if s.scope_of(step).of == NONE:
        error = errors.step_error(s, step, UNPLACEABLE_ERROR, f"{obstacle.cause}; {obstacle.remedy}")
        s.move(step, "strand", UNPLACEABLE + error.title)
        steps.finish(s, step, "failed", step.reason, error=error)
    else:
        s.move(step, "strand", f"{GAVE_UP}: {obstacle.cause}")
        step.error = errors.step_error(s, step, UNPLACEABLE_ERROR, obstacle.cause)
        step.due = step.deadline = 0
        s.call_hook("give_up", s.run_of(step), step)
