"""The runs and the steps that one resolution can cover after a forced failover, without naming a step."""

from __future__ import annotations

from collections.abc import Iterable

from graft.engine.driver.state.paths import Paths
from graft.engine.driver.state.values import Values
from graft.engine.driver.state.view import StateView
from graft.engine.records import NONE, Run, Step
from graft.engine.suspects import is_held, is_suspect_in
from graft.errors import RunConflict
from graft.namespaces import unqualified
from graft.plan.types import problems
from graft.service.queries.result_use import readers
from graft.statuses import FINAL, MAY_BE_UNDONE


def needs_resolution(view: StateView, run: Run) -> bool:
    """Return whether a run is suspect, and has or may yet reach a `once` step."""
    if run.status in FINAL or not is_suspect_in(view.meta(), run):
        return False
    graph = view.plan_of(run)
    # Only a task is known to add no steps and to start no runs, which would be suspect too.
    if graph.hooks or not graph.plan.root.is_task:
        return True
    return any(node.effect == "once" for block in graph.blocks for node in block.nodes)


def confirmable_paths(values: Values, paths: Paths, run: Run, steps: Iterable[Step]) -> list[str]:
    """Return the paths of the uncertain steps that are not known to have started, among a run's live steps.

    Raises RunConflict if there is none, or if one cannot succeed without a result.
    """
    run_id = unqualified(run.id)
    if run.pause_note == MAY_BE_UNDONE:
        raise RunConflict(f"run {run_id} is paused for review", hint="see `graft unpause --help`")
    confirmable = []
    for step in filter(is_held, steps):
        if step.child != NONE and values.scope(run.no, step.child).status != "ended":
            continue  # Its check is running.
        scope = values.scope(run.no, step.scope)
        node = paths.node(scope, step.ordinal)
        path = paths.path(run.no, step.scope, step.ordinal)
        forbids_null = node.returns is not None and problems(node.returns, None)
        # A plan does not show what an async flow or a map does with a result.
        if (
            forbids_null
            or scope.history is not None
            or scope.node != NONE
            or readers(values.graph(scope).block, node.name)
        ):
            hint = f"use `graft resolve {run_id}/{path} --did --result JSON`"
            raise RunConflict(f"run {run_id}: the result of {path} may be needed", hint=hint)
        confirmable.append(path)
    if not confirmable:
        hint = f"see `graft show {run_id}`; a step can be confirmed only once its run has reached it"
        raise RunConflict(f"run {run_id} has no uncertain step that is not known to have started", hint=hint)
    return confirmable
