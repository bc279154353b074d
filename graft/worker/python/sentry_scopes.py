"""A Sentry scope for each attempt, if the user's code has imported Sentry.

Sentry keeps the user, tags and breadcrumbs in mutable scopes, which context variables refer to. Each attempt has a copy
of the context, but the copies would all refer to the same scopes.
"""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from graft.worker.assignment import Assignment


def isolate_scopes(assignment: Assignment) -> None:
    """Fork the scopes for the rest of the current context, and tag them with the attempt's run and step."""
    if (scope_class := _scope_class()) is None:
        return
    scope = scope_class.get_isolation_scope().fork()
    scope.clear_breadcrumbs()
    scope.set_tag("graft.run_id", assignment.run_id)
    scope.set_tag("graft.flow", assignment.flow)
    scope.set_tag("graft.step", assignment.path)
    scope_class.set_isolation_scope(scope)
    scope_class.set_current_scope(scope_class.get_current_scope().fork())


def isolation_scope() -> object | None:
    """Return the scope that has the current user and breadcrumbs, or None without Sentry."""
    scope_class = _scope_class()
    return None if scope_class is None else scope_class.get_isolation_scope()


def adopt_scope(scope: object) -> None:
    """Use a result of `isolation_scope` for the rest of the current context."""
    _scope_class().set_isolation_scope(scope)


def _scope_class() -> Any:
    """Return `sentry_sdk.Scope`, or None unless version 2 or later has been imported."""
    scope_class = getattr(sys.modules.get("sentry_sdk"), "Scope", None)
    return scope_class if hasattr(scope_class, "set_isolation_scope") else None
