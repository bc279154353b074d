"""Recording of a call's result together with the activation that it causes (`graft.worker.continuations`).

A worker has run that activation before the result was committed, on the journal as it expected it to become. If the
journal is not what it assumed, only the result is recorded, and the function is activated as usual.
"""

from __future__ import annotations

from typing import Final

from graft.engine import scopes, steps
from graft.engine.calls import function_of
from graft.engine.commands import AttemptSettled, Decision, Prediction
from graft.engine.records import NONE, Scope, Step, attempt_marker
from graft.engine.replay_rules import CONTINUED_RETURN_RULES
from graft.engine.state import State
from graft.plan.calls import FUNCTION_NAME
from graft.plan.spilled import MARK

MAX_RETURNED_BYTES: Final = 900
"""The limit of such a result. Its outputs are then within every limit on size and nesting that the leader may have."""

_RESULT_OUTPUTS: Final = ("dict", (("const", "result"), ("var", f"{FUNCTION_NAME}.out")))


def settle(s: State, step: Step | None, command: AttemptSettled) -> str | None:
    """Record the success of a call, and what holds of its prediction. Return the reason for rejecting it."""
    prediction = command.prediction
    assert prediction is not None, f"{command} predicts nothing"
    function = None if step is None else _predicted_function(s, step, prediction)
    rejection = steps.settle(s, step, command)
    if rejection is not None or function is None:
        return rejection

    # The coroutine has read this very event, so it may continue even if its activation is not recorded here.
    s.event_time = prediction.time
    s.continued = function
    try:
        scopes.run_agenda(s)
    finally:
        s.continued = None
    s.edit(function)
    function.prediction = attempt_marker(command.run, command.scope, command.ordinal, command.token)

    run = s.run_of(function)
    if prediction.adds is None or run.paused or function.release != s.release_name(run):
        if function.status == "queued":
            s.enter_queue(function)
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
    scope = s.scope_of(function)
    steps.settle_predicted(s, function, outcome)
    if prediction.status == "succeeded" and prediction.value and s.meta.rules >= CONTINUED_RETURN_RULES:
        scopes.run_agenda(s)
        _conclude(s, scope, prediction.value)
    return None


def _conclude(s: State, scope: Scope, result: bytes) -> None:
    """Decide the outputs of a flow whose function has returned, unless the leader has to check or redact them."""
    if scope.status != "concluding" or len(result) > MAX_RETURNED_BYTES or MARK in result:
        return
    block = s.graph_of(scope).block
    if block.outputs == _RESULT_OUTPUTS and not any(param.secret for param in block.params):
        s.effects.remove(scopes.decide_outputs(s, scope))
        scopes.conclude(s, scope, Decision(scope.no, NONE, "outputs", data=b'{"result":%b}' % result))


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
