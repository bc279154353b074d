"""The preview of a retry as a record. `retry_preview` has the rules, and the text form."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from attrs import evolve, frozen

from graft.analysis.changes import changed_flow
from graft.analysis.outline import plan_path, run_nodes
from graft.analysis.retry_preview import (
    ReopenedScope,
    at_most_once_reruns,
    check_retry,
    parked_steps,
    possibly_undone,
    reopened_scopes,
)
from graft.api.json_records import walk_steps
from graft.api.protocol import RunReader
from graft.api.runs import RunView, StepView
from graft.errors import UnknownRun
from graft.formatting import join_names
from graft.statuses import FINAL

MAX_PATHS: Final = 200


@frozen
class RetryPreview:
    """The effect of a retry. Each list has the first 200 step paths; a scope stands for all steps inside it.

    Attributes:
        generation: The generation that the run will have.
        rerun: The steps that run again, unless a condition skips them.
        kept: The steps whose results are kept.
    """

    generation: int
    rerun: list[str]
    rerun_count: int
    kept: list[str]
    kept_count: int
    warnings: list[str]


async def preview_retry(reader: RunReader, run_id: str, path: str | None) -> RetryPreview:
    """Preview a retry from `path`. Raises RunConflict if there is nothing to retry."""
    view = await reader.get(run_id, summarize=True)
    if path is not None and not _has_step(view, path):
        context = await reader.get(run_id, around=path, summarize=True)  # `view` omits old loop iterations
        if not _has_step(context, path):
            raise UnknownRun(f"run {run_id} has no step {path[:200]}")
        view = evolve(view, steps=_merge(view.steps, context.steps), added=view.added + context.added)
    check_retry(view, path)
    if view.status not in FINAL:
        parked = [step.path for step in parked_steps(view) if path in (None, step.path)]
        return RetryPreview(view.generation, parked[:MAX_PATHS], len(parked), [], 0, list(_warnings(view, ())))
    scopes = list(reopened_scopes(view, path))
    nested = {
        child.path for scope in scopes for step in scope.steps if step.path in scope.rerun for child in step.children
    }
    restarted = {step for scope in scopes for step in scope.rerun} - nested
    retained = {step.path for scope in scopes for step in scope.kept}
    paths = [step.path for step in walk_steps(view.steps)]
    rerun, kept = [step for step in paths if step in restarted], [step for step in paths if step in retained]
    warnings = list(_warnings(view, scopes))
    return RetryPreview(view.generation + 1, rerun[:MAX_PATHS], len(rerun), kept[:MAX_PATHS], len(kept), warnings)


def _has_step(view: RunView, path: str) -> bool:
    return any(step.path == path for step in walk_steps(view.steps))


def _merge(steps: tuple[StepView, ...], context: tuple[StepView, ...]) -> tuple[StepView, ...]:
    """Add the old iterations that only `context` has."""
    extra = {step.path: step for step in context}
    merged = [
        evolve(step, children=_merge(step.children, extra.pop(step.path).children)) if step.path in extra else step
        for step in steps
    ]
    return (*extra.values(), *merged)


def _warnings(view: RunView, scopes: Sequence[ReopenedScope]) -> Iterator[str]:
    nodes, once = run_nodes(view), sorted(at_most_once_reruns(view, scopes))
    if checked := [path for path in once if nodes[plan_path(path)].check is not None]:
        yield f"{join_names(checked)} may run only once, so a check runs first."
    if unchecked := [path for path in once if nodes[plan_path(path)].check is None]:
        yield f"{join_names(unchecked)} may run only once, and will wait to be resolved."
    handlers, undone = possibly_undone(view, scopes)
    if undone:
        yield f"{join_names(list(handlers))} may have reversed {join_names(undone)}, which will not run again."
    reopened = (step for scope in scopes for step in scope.steps if step.path in scope.inside)
    if loops := [step.path for step in reopened if (step.rounds or 0) > len(step.children)]:
        yield f"Older iterations of {join_names(loops)} are not listed. All after a rerun iteration run again."
    if changed_flow(view) is not None:
        yield "The flow file has changed, but a retry uses the run's existing plan. `graft upgrade` migrates the run."
