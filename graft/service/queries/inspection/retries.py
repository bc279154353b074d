"""The effect of a manual retry, found by applying it to a private copy of the run.

A client can predict the retry of a DAG from its plan (`graft.app.analysis.retry_preview`). That of an async flow
depends on the order of its journal, which views do not have.
"""

from __future__ import annotations

from graft.api.inspection import RetryEffect
from graft.engine import Engine
from graft.engine.driver.state.loader import Loader
from graft.engine.operations.reopen import next_generation
from graft.engine.records import NONE, UNDO
from graft.errors import RunConflict, unknown_step
from graft.service.queries.inspection.states import RunState
from graft.statuses import FINAL, REOPENED


def retry_effect(state: RunState, path: str) -> RetryEffect:
    """Return the effect of a retry from the step `path`, or of a plain retry. Raises RunConflict or UnknownRun."""
    run, paths = state.run, state.values.paths
    if run.status not in FINAL:
        raise RunConflict(f"run {run.id} has not finished")
    start = paths.find(run.no, path) if path else None
    if path and start is None:
        raise unknown_step(f"run {run.id} has no step {path[:200]}")
    if start is not None and (start[2] == UNDO or paths.subject(*start) != start):
        raise RunConflict(f"{path} undoes or checks another step", hint="name that step instead")
    engine = Engine()
    Loader(engine, state.view).load_finished(run.no)
    copy = engine.state
    before = [step for step in copy.steps_of_run(run.no) if not step.earlier and step.ordinal != UNDO]
    before = [step for step in before if copy.scope_of(step).of == NONE]
    next_generation(copy, copy.runs[run.no], REOPENED, start and start[1:])
    rerun, reopened = list[str](), list[str]()
    for step in before:
        if step.deleted or step.earlier or step.status not in FINAL:
            is_reopened = step.status in ("running", "cancelling") and not step.deleted
            (reopened if is_reopened else rerun).append(paths.path(run.no, step.scope, step.ordinal))
    return RetryEffect(tuple(rerun), tuple(reopened))
