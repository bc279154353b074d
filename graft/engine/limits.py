"""The limits that apply to a step: those that it has recorded (`graft.plan.computed_limits`), or else its node's."""

from __future__ import annotations

from graft.engine.records import NONE, Scope, Step
from graft.engine.state import State
from graft.plan import Node
from graft.plan.computed_limits import LimitValues, constant_limits, limits_at, timeout_of


def step_timeout(s: State, step: Step) -> int | None:
    """Return a step's `timeout` in milliseconds."""
    return timeout_of(s.node_of(step), step.limits)


def scope_limit(s: State, scope: Scope, key: str, constant: int) -> int:
    """Return a limit of a map or a loop, whose node has the value `constant` unless the limit is computed."""
    parent = s.parent_of(scope)
    assert parent is not None, f"{scope} is neither a map nor a loop"
    return dict(parent.limits).get(key, constant)


def inherited_limits(previous: Step) -> LimitValues:
    """Return the limits for a step's replacement, which may be checked or undone before it has evaluated its own."""
    return tuple((key, value) for key, value in previous.limits if key.startswith(("undo.", "check.")))


def carry_over_limits(s: State, step: Step, old: Node) -> None:
    """Adapt a step's limits to an upgrade. Where its new node has a template, it keeps the value that it had."""
    computed = limits_at(s.node_of(step), s.level_of(step))
    if (computed or step.limits) and s.scope_of(step).of == NONE:
        values = constant_limits(old) | dict(step.limits)
        s.edit(step)
        step.limits = tuple((key, values[key]) for key, _ in computed if key in values)
