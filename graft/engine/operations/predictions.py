"""Recording of a call's result together with the activation that it causes (`graft.worker.continuations`).

A worker has run that activation before the result was committed, on the journal as it expected it to become. If the
journal is not what it assumed, only the result is recorded, and the function is activated as usual.
"""

from __future__ import annotations

from collections.abc import Callable

from graft.engine import steps
from graft.engine.calls import function_of
from graft.engine.commands import AttemptSettled, Prediction
from graft.engine.records import Step, attempt_marker
from graft.engine.state import State


def settle(s: State, step: Step | None, command: AttemptSettled, run_agenda: Callable[[State], None]) -> str | None:
    """Record the success of a call, and what holds of its prediction. Return the reason for rejecting it."""
    prediction = command.prediction
    assert prediction is not None, f"{command} predicts nothing"
    function = None if step is None else _predicted_function(s, step, prediction)
    rejection = steps.settle(s, step, command)
    if rejection is not None or function is None:
        return rejection

    # The coroutine has read this very event, so it may continue even if its activation is not recorded here.
    s.event_time = prediction.time
    run_agenda(s)
    s.edit(function)
    function.prediction = attempt_marker(command.run, command.scope, command.ordinal, command.token)

    run = s.run_of(function)
    if prediction.adds is None or run.paused or function.release != s.release_name(run):
        return None
    assert function.status == "queued", f"{function} was not woken by its call"
    outcome = AttemptSettled(
        *steps.key_of(function),
        token=function.token + 1,
        status=prediction.status,
        value=prediction.value,
        error=prediction.error,
        reason=prediction.reason,
        adds=prediction.adds,
    )
    steps.settle_predicted(s, function, outcome)
    return None


def _predicted_function(s: State, call: Step, prediction: Prediction) -> Step | None:
    """Return the function of a call's flow if the call's success becomes the predicted event, or else None."""
    scope = s.scope_of(call)
    history = scope.history
    if call.status != "running" or scope.status != "running" or history is None:
        return None
    function = function_of(s, scope)
    if function is None or not function.is_suspended:
        return None
    assumed = prediction.epoch, prediction.length, prediction.token
    return function if assumed == (history.epoch, history.length, function.token) else None
