"""The warning about failures that a run's status does not show, because of `fail_fast = false`."""

from __future__ import annotations

from typing import Final

from graft.engine.driver.state.paths import Paths
from graft.engine.driver.state.view import StateView
from graft.engine.records import NONE, Run
from graft.statuses import BAD

MAX_NAMED: Final = 5


def failure_warning(view: StateView, paths: Paths, run: Run) -> str:
    """Name the deferred failures of a live or cancelled run, or return "" if it has none."""
    if not run.has_deferred_failure or run.status in BAD:
        return ""
    numbers = [0, *(step.child for step in view.live_steps(run.no) if step.child != NONE)]
    scopes = (view.scope(run.no, number) for number in numbers)
    errors = (error for scope in scopes if scope is not None and scope.deferred_failure for error in scope.errors)
    leaves = (leaf for error in errors for leaf in paths.resolve_error(run.no, error).leaves())
    names = sorted({f"{leaf.node} ({leaf.type})" for leaf in leaves if leaf.node})
    if not names:
        return ""
    others = " and others" if len(names) > MAX_NAMED else ""
    return f"already failed: {', '.join(names[:MAX_NAMED])}{others}"
