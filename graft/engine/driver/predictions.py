"""Prediction of journals, by which a sequential await costs one log entry instead of two.

When the only call that an async flow waits for succeeds, the member *holds* its result, and runs an ordinary activation
on the journal as it will be once that result is recorded. One command then carries both::

    call settled --> held, activation running --outcome--> AttemptSettled with the activation
                               |
                               +--HOLD_SECONDS, or no usable outcome--> AttemptSettled without it

In the second case the engine starts the function as usual. If it does so on this member, the predicted activation
serves as that attempt, so that the function's output is not repeated.

Nothing is started or shown to callers before that command is committed. The engine checks what the member assumed
(`graft.engine.operations.predictions`), and marks the function's step if the event turned out as predicted. A coroutine
that has read a predicted event continues only with that mark, and is otherwise replayed (`JournalPage.confirmed`).
"""

from __future__ import annotations

import math
from collections.abc import Container
from typing import Final, NamedTuple

from attrs import define
from msgspec.structs import replace

from graft.engine import Engine, StartAttempt
from graft.engine.calls import function_of
from graft.engine.commands import AttemptSettled, Prediction, Success, as_settled
from graft.engine.driver.activations import ActivationLookup
from graft.engine.driver.assignments import Assigner
from graft.engine.driver.engine_time import EngineTime
from graft.engine.records import Scope, Step, attempt_marker
from graft.engine.steps import key_of
from graft.ids import StepKey
from graft.interfaces import Clock
from graft.plan.calls import PageEntry
from graft.plan.spilled import decode_stored
from graft.statuses import DEADLINE
from graft.worker.assignment import Assignment, Outcome
from graft.worker.page_requests import requested_page

HOLD_SECONDS: Final = 0.02
"""The longest that a result waits for its activation. A crash in that time repeats the step."""
DISTANT_MS: Final = 1000
"""How far off the flow's deadlines must be. One that fires first costs a replay."""


@define
class _Activation:
    """A predicted activation."""

    assignment: Assignment
    # The result that it follows, and the prediction without an outcome.
    success: Success
    prediction: Prediction
    # The monotonic time until which that result is held, or infinity once it has been released.
    held_until: float
    has_ended: bool = False
    # What it has to record, if it ended after the release.
    outcome: Outcome | None = None
    # The attempt that the engine has started for the function since. It waits, because it needs the same coroutine.
    successor: StartAttempt | None = None


class Successor(NamedTuple):
    """An attempt that has waited for a predicted activation, and what it can report without running, if anything."""

    effect: StartAttempt
    assignment: Assignment
    outcome: Outcome | None


class Predictions:
    """The predicted activations of a member. They are off until its host enables them, and calls `release_due`."""

    def __init__(self, member: str, engine: Engine, assigner: Assigner, time: EngineTime, clock: Clock) -> None:
        self._member = member
        self._engine = engine
        self._assigner = assigner
        self._time = time
        self._clock = clock
        # By the function's key.
        self._running: dict[StepKey, _Activation] = {}
        self.is_enabled = False

    def begin(self, call: Assignment, success: Success, incarnation: int) -> Assignment | None:
        """Hold a result and return the activation to run, or return None if that would not pay or not be safe."""
        state = self._engine.state
        step = state.steps.get(call.key)
        if step is None or (step.status, step.token) != ("running", call.token) or call.node.effect == "once":
            return None
        scope = state.scope_of(step)
        function = function_of(state, scope)
        if function is None or not self._can_activate(scope, function) or not self._is_only_call(scope, step, function):
            return None

        key = key_of(function)
        effect = StartAttempt(key, function.token + 1, function.attempt, self._member, incarnation)
        assignment = self._assigner.assignment(effect)
        assert isinstance(assignment.lookup, ActivationLookup), f"{function} is not a function"
        value = None if success.value is None else decode_stored(success.value)
        event = PageEntry("finish", step.ordinal, self._time.clock(), status="succeeded", value=value)
        page = assignment.lookup.predict(event, attempt_marker(*success.id))
        if page is None:
            return None
        prediction = Prediction(page.epoch, page.length - 1, function.token, event.number)
        self._running[key] = _Activation(assignment, success, prediction, self._clock.monotonic() + HOLD_SECONDS)
        return assignment

    def _can_activate(self, scope: Scope, function: Step) -> bool:
        """Return whether the engine could give this member the function's next activation, as it did the last."""
        state = self._engine.state
        run = state.run_of(scope)
        member = state.members.get(self._member)
        if member is None or member.draining or member.stopping or function.ran_on != self._member:
            return False
        is_active = scope.status == "running" and not run.paused and function.release == state.release_name(run)
        return is_active and function.is_suspended and key_of(function) not in self._running

    def _is_only_call(self, scope: Scope, call: Step, function: Step) -> bool:
        state = self._engine.state
        distant = self._time.stamp()["wall"] + DISTANT_MS
        for ordinal in state.children[scope.run, scope.no]:
            other = state.steps[scope.run, scope.no, ordinal]
            if other is not call and other is not function and (other.reason != DEADLINE or other.wake < distant):
                return False
        return True

    def is_running(self, key: StepKey) -> bool:
        """Return whether a function has a predicted activation."""
        return key in self._running

    def postpone(self, effect: StartAttempt) -> None:
        """Have `take_successors` return an attempt of a function that `is_running`."""
        self._running[effect.key].successor = effect

    def end(self, key: StepKey, outcome: Outcome) -> AttemptSettled | None:
        """Note the outcome of a predicted activation, and return the command for its result if that is still held."""
        activation = self._running[key]
        # Whatever keeps the function from running is left to an ordinary activation, which has the rules for that.
        is_usable = outcome.adds is not None and requested_page(outcome) is None and not outcome.artifacts
        activation.has_ended = True
        if activation.held_until == math.inf:
            activation.outcome = outcome if is_usable else None
            return None
        if is_usable and (valid := self._assigner.with_plan(activation.assignment, outcome, 1)).adds is not None:
            activation.prediction = activation.prediction._replace(
                status=valid.status, value=valid.value, error=valid.error, reason=valid.source, adds=valid.adds
            )
        if activation.successor is None:
            del self._running[key]
        return self._release(activation)

    def take_successors(self, unrecorded: Container[tuple[StepKey, int]]) -> list[Successor]:
        """Return the attempts that no longer have to wait. `unrecorded` has the attempts whose results are pending."""
        successors = []
        for key, activation in list(self._running.items()):
            if not activation.has_ended:
                continue
            if activation.successor is not None:
                outcome = activation.outcome if self._has_come_true(activation, activation.successor) else None
                successors.append(Successor(activation.successor, activation.assignment, outcome))
            elif (activation.success.key, activation.success.token) in unrecorded:
                continue
            del self._running[key]
        return successors

    def _has_come_true(self, activation: _Activation, effect: StartAttempt) -> bool:
        """Return whether an attempt is the one that a predicted activation has anticipated."""
        function = self._engine.state.steps.get(effect.key)
        assignment = activation.assignment
        release = "" if assignment.app is None else assignment.app.release
        expected = assignment.token, attempt_marker(*activation.success.id), release
        return function is not None and (function.token, function.prediction, function.release) == expected

    @property
    def next_deadline(self) -> float:
        """The monotonic time at which `release_due` has work, or infinity."""
        return min((activation.held_until for activation in self._running.values()), default=math.inf)

    def release_due(self, *, everything: bool = False) -> list[AttemptSettled]:
        """Return the commands for the results that have been held for too long, or for all."""
        now = self._clock.monotonic()
        held = [activation for activation in self._running.values() if activation.held_until < math.inf]
        return [self._release(activation) for activation in held if everything or activation.held_until <= now]

    def _release(self, activation: _Activation) -> AttemptSettled:
        activation.held_until = math.inf
        return replace(as_settled(activation.success, **self._time.stamp()), prediction=activation.prediction)
