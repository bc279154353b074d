"""Deferred failures: with `fail_fast = false`, a scope finishes its independent steps before it fails.

An uncaught failure sets `Scope.deferred_failure`, and the scope stays `running`. Once no step remains, it fails in the
usual way (`graft.engine.scopes`), so compensation, `finally` and retries treat it like any failed scope.

The failure's descendants are listed in `Scope.blocked`, and are skipped instead of having their join rules evaluated.
Passing a skip along the edges would not be enough. It would stop at a step that was decided before the failure, such as
the join of a race, and the successors of that step would start.

No replay rule is needed, because only plans that set `fail_fast` and runs with `keep_going` defer a failure.
"""

from __future__ import annotations

from bisect import bisect_left

from graft.engine.records import NONE, Scope, Step
from graft.engine.state import State
from graft.statuses import BAD


def fails_fast(s: State, scope: Scope) -> bool:
    """Return the nearest `fail_fast` setting within the scope's own flow."""
    while scope.of == NONE and scope.history is None:
        block = s.graph_of(scope).block
        parent = s.parent_of(scope)
        if parent is None:
            return block.fail_fast and not s.run_of(scope).keep_going
        if scope.kind == "body" and block.kind == "flow":
            return block.fail_fast
        if (fail_fast := s.node_of(parent).fail_fast) is not None:
            return fail_fast
        scope = s.scope_of(parent)
    return True


def is_uncaught(step: Step) -> bool:
    """Return whether a step has failed, and neither `catch`, `on_failure` nor a lost race excuses it."""
    return step.status in BAD and not step.contained and not step.neutral


def defer(s: State, scope: Scope, reason: str) -> None:
    """Make a scope fail with `reason` once its other steps have finished."""
    scope.deferred_failure = reason
    run = s.run_of(scope)
    s.edit(run)
    run.has_deferred_failure = True


def block_descendants(s: State, scope: Scope, step: Step) -> None:
    """Keep the nodes downstream of a failed step from starting."""
    successors = s.graph_of(scope).successors
    # The descendants of a blocked node are blocked already, so many failures before one join cost little.
    fresh = {ordinal for ordinal, _ in successors[step.ordinal] if not is_blocked(scope, ordinal)}
    if fresh:
        scope.blocked = tuple(sorted({*scope.blocked, *fresh, *s.graph_of(scope).descendants(fresh)}))


def is_blocked(scope: Scope, ordinal: int) -> bool:
    index = bisect_left(scope.blocked, ordinal)
    return index < len(scope.blocked) and scope.blocked[index] == ordinal


def inside(s: State, step: Step) -> str:
    """Return the deferred failure of the scope that has just ended `step`, or ""."""
    child = s.scopes.get((step.run, step.child))
    return "" if child is None else child.deferred_failure


def overrides_cancellation(s: State, scope: Scope) -> bool:
    """Return whether a cancelled scope ends as failed, because the scope around it continues.

    That scope would otherwise lose the errors, and start the successors that accept a cancelled dependency.
    """
    if not scope.deferred_failure or scope.outcome != "cancelled":
        return False
    parent = s.parent_of(scope)
    return parent is not None and not parent.neutral and s.scope_of(parent).status != "cancelling"


def clear(scope: Scope) -> None:
    """Forget the failures of a scope."""
    scope.errors = ()
    scope.failed = 0
    scope.deferred_failure = ""
    scope.blocked = ()
