"""A Sentry scope for each attempt, if the user's code has imported Sentry.

Sentry keeps the user, tags and breadcrumbs in mutable scopes, which context variables refer to. Each attempt has a copy
of the context, but the copies would all refer to the same scopes.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from graft.observability.sentry_trace import find_scope_class
from graft.plan.start_context import SENTRY_BAGGAGE, SENTRY_TRACE

if TYPE_CHECKING:
    from graft.worker.assignment import Assignment


def isolate_scopes(assignment: Assignment) -> None:
    """Fork the scopes for the rest of the current context, tag them, and continue the trace of the run's caller."""
    if (scope_class := find_scope_class()) is None:
        return
    scope = scope_class.get_isolation_scope().fork()
    scope.clear_breadcrumbs()
    scope.set_tag("graft.run_id", assignment.run_id)
    scope.set_tag("graft.flow", assignment.flow)
    scope.set_tag("graft.step", assignment.path)
    scope_class.set_isolation_scope(scope)
    current = scope_class.get_current_scope().fork()
    scope_class.set_current_scope(current)

    context = dict(assignment.start_context)
    if SENTRY_TRACE in context:
        headers = {"sentry-trace": context[SENTRY_TRACE], "baggage": context.get(SENTRY_BAGGAGE, "")}
        # A span that was open when the app was entered would take precedence over the headers.
        for forked in (scope, current):
            forked.span = None
            forked.generate_propagation_context(headers)


def isolation_scope() -> object | None:
    """Return the scope that has the current user and breadcrumbs, or None without Sentry."""
    scope_class = find_scope_class()
    return None if scope_class is None else scope_class.get_isolation_scope()


def adopt_scope(scope: object) -> None:
    """Use a result of `isolation_scope` for the rest of the current context."""
    find_scope_class().set_isolation_scope(scope)
