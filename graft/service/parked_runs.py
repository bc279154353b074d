"""The checks before a run continues that an exception has parked (`graft.engine.operations.parking`)."""

from __future__ import annotations

from graft.engine.driver.state.paths import Paths
from graft.engine.driver.state.values import Values
from graft.engine.operations import parking
from graft.engine.records import Run, Step
from graft.engine.state import State
from graft.engine.steps import key_of
from graft.errors import RunConflict
from graft.formatting import join_names
from graft.ids import StepKey
from graft.plan.actions import WaitAction


def check_parked_retry(state: State, paths: Paths, run: Run, key: StepKey) -> None:
    """Raise RunConflict if a retry would continue past a cleanup, unless it names a successful step to rerun from."""
    scope = parking.parked_scope(state, run.no)
    named = state.steps.get(key)
    if scope is None or (named is not None and named.status == "succeeded"):
        return
    if steps := parking.steps_since_exception(state, scope):
        raise RunConflict(
            f"run {run.id} cannot be retried as it is: {_names(paths, steps)} ran after the exception, "
            "and may have reversed a step that is kept, or be repeated",
            hint="rerun from the step that was reversed (--from NODE), or force the retry if that is safe (--force)",
        )


def has_received_message(values: Values, key: StepKey) -> bool:
    """Return whether a step is the wait of an async flow that has received a signal or a request."""
    step = values.step(*key)
    if step is None or not step.answer:
        return False
    scope = values.scope(step.run, step.scope)
    action = values.paths.node(scope, step.ordinal).action
    return scope.history is not None and isinstance(action, WaitAction) and bool(action.signal)


def check_message_rejection(state: State, paths: Paths, run: Run, key: StepKey, *, force: bool) -> None:
    """Raise RunConflict unless the message that the step `key` has received can be rejected."""
    scope = parking.parked_scope(state, run.no)
    if scope is None or scope.parking is None or key != (run.no, scope.no, scope.parking.message):
        raise RunConflict(
            f"the message of {paths.path(*key)} in run {run.id} cannot be rejected",
            hint="that is possible only for the latest message, if it has parked the run and the flow has sent no "
            "reply since; see `graft inbox`",
        )
    if not force and (steps := parking.effects_since_message(state, scope)):
        raise RunConflict(
            f"run {run.id} has run {_names(paths, steps)} since that message, and rejecting it would undo nothing",
            hint="fix the cause and retry the run; or reverse any effects yourself, and force the rejection (--force)",
        )


def _names(paths: Paths, steps: list[Step]) -> str:
    return join_names([paths.path(*key_of(step)) for step in steps])
