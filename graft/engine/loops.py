"""Loops (`repeat`).

A loop is a scope with one live step, the current iteration. After an iteration succeeds, the scope is `concluding`
while the leader evaluates `until`. It then ends or creates the next iteration. Each iteration costs two log entries,
regardless of how many came before. The loop's result is read from its last iteration, not copied.
"""

from __future__ import annotations

from graft.engine import errors, steps
from graft.engine.limits import scope_limit
from graft.engine.records import Scope, Step
from graft.engine.replay_rules import ITERATION_TIMEOUT_RULES
from graft.engine.state import State
from graft.plan import Repeat
from graft.plan.computed_limits import REPEAT_EVERY, REPEAT_MAX
from graft.statuses import BAD, BETWEEN_ITERATIONS


def start(s: State, scope: Scope) -> None:
    scope.total = repeat_of(s, scope).max
    start_iteration(s, scope)


def repeat_of(s: State, scope: Scope) -> Repeat:
    """Return a loop's settings, with the values of those that are computed."""
    repeat = s.graph_of(scope).nodes[scope.node].repeat
    assert repeat is not None, f"the node of {scope} has no `repeat`"
    iterations = scope_limit(s, scope, REPEAT_MAX, repeat.max)
    return Repeat(repeat.until, iterations, scope_limit(s, scope, REPEAT_EVERY, repeat.every_ms))


def start_iteration(s: State, scope: Scope, delay_ms: int = 0) -> None:
    """Create the next iteration, optionally after a delay in engine time."""
    assert not scope.open, f"{scope} already has a live iteration"
    step = steps.create(s, scope, scope.created)
    scope.created += 1
    scope.remaining = 1
    if delay_ms:
        s.move(step, "rest", BETWEEN_ITERATIONS)
        step.due = s.time_of(step.run) + delay_ms
        s.set_timer(step.due, *steps.key_of(step))
    else:
        steps.become_ready(s, step)


def end_delay(s: State, step: Step) -> None:
    s.edit(step)
    step.due = 0
    steps.become_ready(s, step)
    if s.meta.rules < ITERATION_TIMEOUT_RULES:
        step.due = 0  # old rules also cleared the `queue_timeout`


def iteration_finished(s: State, scope: Scope, step: Step) -> None:
    """Adopt an iteration's outcome. After a success, `until` decides whether the loop ends."""
    scope.outcome, scope.reason = step.status, step.reason
    if step.status in BAD:
        scope.errors = (step.error or errors.step_error(s, step, step.status, step.reason),)


def has_iterations_left(scope: Scope) -> bool:
    return scope.created < scope.total


def continue_loop(s: State, scope: Scope) -> None:
    """Start another iteration because `until` is false."""
    s.move_scope(scope, "repeat")
    scope.outcome = ""
    start_iteration(s, scope, repeat_of(s, scope).every_ms)


# Manual retry


def iterations_to_rerun(iterations: dict[int, Step], rerun: set[int], partial: set[int]) -> tuple[set[int], set[int]]:
    """Return the iterations to rerun and to reopen. Everything after the first affected one is rerun."""
    first = min(rerun | partial, default=len(iterations))
    return {i for i in iterations if i > first or (i == first and i in rerun)}, partial & {first}


def resume(s: State, scope: Scope, retained: int, partial: set[int], *, is_decided: bool) -> None:
    """Continue after the retained iterations with a new iteration budget.

    `is_decided` means that `until` is known to be false after the last of them.
    """
    scope.created, scope.total = retained, retained + repeat_of(s, scope).max
    scope.remaining = len(partial)
    if not partial and (is_decided or not retained):
        start_iteration(s, scope)
