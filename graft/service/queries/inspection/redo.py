"""The plan of a redo (`graft.engine.operations.redo`), found by applying it to a private copy of the run.

The current release may repeat a discarded call or omit it, and nothing tells whether either is safe. So a redo discards
only steps without a lasting effect, and the tasks for which the user vouches. A step that has failed or been undone
runs again as in any retry, and a message on which the flow has not acted is delivered again.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from shlex import quote
from typing import Final

from graft.api.inspection import RetryEffect
from graft.engine.commands import RetryRun
from graft.engine.operations.redo import redo
from graft.engine.records import NONE, Step
from graft.engine.state import State
from graft.engine.steps import key_of
from graft.engine.undo import undone_in
from graft.errors import RunConflict
from graft.plan.apps import release_of
from graft.plan.calls import is_function
from graft.service.queries.inspection.retries import copy_run, current_steps, lineage, paths_of
from graft.service.queries.inspection.states import RunState
from graft.service.queries.search import step_releases
from graft.statuses import REOPENED

RESTORE_CALLS: Final = "retry it without --redo if it has failed, restore its calls in a new release, or cancel it"


def redo_effect(state: RunState, release: str, repeat: Collection[str]) -> RetryEffect:
    """Return the effect of a redo that may discard the tasks `repeat`. Raises RunConflict if it would lose more."""
    run = state.run
    paths = state.values.paths
    own = release_of(run.name, run.base)
    app = None if own is None else state.view.app(own.app)
    if app is None or release not in step_releases(state.view, run):
        hint = "a retry or a restart has replaced those that it had" if release in run.releases else None
        raise RunConflict(f"run {run.id} has no step on release {release}", hint=hint)
    if app.current == release:
        raise RunConflict(f"release {release} is still the current one", hint="roll back, or ship a fix, first")

    copy = copy_run(state)
    record = copy.runs[run.no]
    # The redo changes these records in place, so they are classified first.
    steps = [step for step in current_steps(copy, run.no) if copy.graph_of(copy.scope_of(step)).role == "body"]
    undone = undone_in(copy, copy.steps_of_run(run.no))
    standing = [step for step in steps if not any(at in undone.get(no, ()) for no, at in lineage(copy, step))]
    protected = {
        "the answered wait": [step for step in steps if _is_answered(copy, step)],
        "the call to another run": [step for step in steps if step.peer is not None],
        "the transaction of": [step for step in standing if step.has_committed],
        "the restarted sub-flow": [step for step in standing if _has_restarted(copy, step)],
    }
    tasks = {step: copy.node_of(step).name for step in standing if _has_effect(copy, step)}
    cleanups = [step for step in tasks if _is_cleanup(copy, step)]

    command = RetryRun(run.no, NONE, NONE, note=REOPENED, release=release, events=record.events)
    if rejection := redo(copy, record, command):
        raise RunConflict(f"run {run.id} cannot be redone: {rejection}")

    for kind, candidates in protected.items():
        if lost := _discarded(candidates):
            raise RunConflict(f"run {run.id} would lose {kind} {paths_of(paths, lost)}", hint=RESTORE_CALLS)
    if lost := _discarded([step for step, name in tasks.items() if name not in repeat]):
        options = " ".join(dict.fromkeys(f"--repeat {quote(tasks[step])}" for step in lost))
        hint = f"if it is safe to run that again, or to leave it out, add {options}"
        raise RunConflict(f"run {run.id} would lose the result of {paths_of(paths, lost)}", hint=hint)

    rerun = tuple(paths.path(*key_of(step)) for step in _discarded(steps))
    kept = [step for step in tasks if not (step.deleted or step.earlier)]
    if not (kept and (cleanups := _discarded(cleanups))):
        return RetryEffect(rerun, (), generation=run.generation)
    refusal = f"its cleanup ({paths_of(paths, cleanups)}) may have reversed a kept step ({paths_of(paths, kept)})"
    remedy = "force the redo (--force) if it reversed none"
    return RetryEffect(rerun, (), refusal=refusal, remedy=remedy, generation=run.generation)


def _discarded(steps: Sequence[Step]) -> list[Step]:
    return [step for step in steps if step.deleted or step.earlier]


def _is_answered(s: State, step: Step) -> bool:
    """Return whether a wait has an answer, other than a message on which its flow has not acted."""
    history = s.scope_of(step).history
    unseen = () if history is None else (receipt.ordinal for receipt in history.receipts)
    return bool(step.answer) and step.ordinal not in unseen


def _has_restarted(s: State, step: Step) -> bool:
    """Return whether a step is a sub-flow whose earlier steps are no longer recorded."""
    child = s.scopes.get((step.run, step.child))
    return child is not None and child.history is not None and child.history.restarts > 0


def _has_effect(s: State, step: Step) -> bool:
    """Return whether a step is a task, neither pure nor cached, that has succeeded or may be a `once` that has."""
    node = s.node_of(step)
    is_task = node.action.is_task and not is_function(node) and node.layer(s.level_of(step)) is None
    if not is_task or node.effect == "pure" or node.cache is not None:
        return False
    return step.status == "succeeded" or (node.effect == "once" and step.has_unreported_effect)


def _is_cleanup(s: State, step: Step) -> bool:
    """Return whether a step, or one around it, was called while its flow was handling an exception."""
    for no, ordinal in lineage(s, step):
        scope = s.scopes[step.run, no]
        named = None if scope.history is None else s.journal_of(scope).calls.get(ordinal)
        if named is not None and named.call.unwinds:
            return True
    return False
