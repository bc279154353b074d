"""A flow's shared state (`graft.plan.state`), reduced in log order.

An update is applied in the entry that records its step's success, and is also stored with the step. A retry can
therefore rebuild the state from the steps that do not rerun.
"""

from __future__ import annotations

from graft.engine import errors
from graft.engine.records import Run, Scope, Step
from graft.engine.state import State
from graft.plan import ErrorRecord
from graft.plan.state import StateFull, apply_reducers


def apply_update(s: State, step: Step) -> ErrorRecord | None:
    """Apply a step's update. If it does not fit, return an error and leave the state unchanged."""
    scope = flow_scope(s, step)
    try:
        data = apply_reducers(s.graph_of(scope).block.state, scope.state, step.state_update)
    except StateFull as full:
        return errors.step_error(s, step, "too_large", str(full))
    s.edit(scope)
    s.edit(step)
    scope.state = data
    scope.state_updates += 1
    step.update_number = scope.state_updates
    return None


def flow_scope(s: State, step: Step) -> Scope:
    """Return the scope of the step's enclosing flow."""
    scope = s.scope_of(step)
    while scope.kind != "body" or s.graph_of(scope).block.kind != "flow":
        scope = s.scopes[scope.run, scope.parent_scope]
    return scope


def rebuild(s: State, run: Run) -> None:
    """Rebuild the state from the steps that a new generation retains."""
    for scope in s.scopes_of_run(run.no):
        if scope.state:
            s.edit(scope)
            scope.state, scope.state_updates = b"", 0
    contributors = [step for step in s.steps_of_run(run.no) if step.update_number and not step.earlier]
    for step in sorted(contributors, key=lambda step: (step.update_number, step.scope, step.ordinal)):
        s.edit(step)
        step.update_number = 0
        apply_update(s, step)
