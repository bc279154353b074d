"""Prediction of journals, by which a sequential await costs one log entry instead of two.

When the only call that an async flow waits for succeeds, the member *holds* its result, and runs an ordinary activation
on the journal as it will be once that result is recorded. One command then carries both::

    call settled --> held, activation running --outcome--> AttemptSettled with the activation
                               |
                               +--HOLD_SECONDS, or no usable outcome--> AttemptSettled without it

Nothing is started or shown to callers before that command is committed. The engine checks what the member assumed
(`graft.engine.operations.predictions`), and marks the function's step if the event turned out as predicted. A coroutine
that has read a predicted event continues only with that mark, and is otherwise replayed (`JournalPage.confirmed`).
"""

from __future__ import annotations

import math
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


class _Held(NamedTuple):
    """A result, and the prediction without an outcome under which it is held."""

    success: Success
    prediction: Prediction
    until: float


@define
class _Running:
    """A predicted activation."""

    # This is None once the result has been released.
    held: _Held | None
    # The ordinary activation with the same token. It waits, because they would share the coroutine.
    successor: StartAttempt | None = None


class Predictions:
    """The predicted activations of a member. They are off until its host enables them, and calls `release_due`."""

    def __init__(self, member: str, engine: Engine, assigner: Assigner, time: EngineTime, clock: Clock) -> None:
        self._member = member
        self._engine = engine
        self._assigner = assigner
        self._time = time
        self._clock = clock
        # By the function's key.
        self._running: dict[StepKey, _Running] = {}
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
        self._running[key] = _Running(_Held(success, prediction, self._clock.monotonic() + HOLD_SECONDS))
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
        """Have `end` return an activation of a function that `is_running`."""
        self._running[effect.key].successor = effect

    def end(self, assignment: Assignment, outcome: Outcome) -> tuple[AttemptSettled | None, StartAttempt | None]:
        """Return the command for a predicted activation, unless its result is gone, and the activation to start."""
        running = self._running.pop(assignment.key)
        held = running.held
        if held is None:
            return None, running.successor
        prediction = held.prediction
        # Whatever keeps the function from running is left to an ordinary activation, which has the rules for that.
        if outcome.adds is not None and requested_page(outcome) is None and not outcome.artifacts:
            outcome = self._assigner.with_plan(assignment, outcome, predicted_events=1)
            if outcome.adds is not None:
                prediction = prediction._replace(
                    status=outcome.status,
                    value=outcome.value,
                    error=outcome.error,
                    reason=outcome.source,
                    adds=outcome.adds,
                )
        return self._command(held.success, prediction), running.successor

    @property
    def next_deadline(self) -> float:
        """The monotonic time at which `release_due` has work, or infinity."""
        return min((running.held.until for running in self._running.values() if running.held), default=math.inf)

    def release_due(self, *, everything: bool = False) -> list[AttemptSettled]:
        """Return the commands for the results that have been held for too long, or for all."""
        now = math.inf if everything else self._clock.monotonic()
        commands = []
        for running in self._running.values():
            if running.held is not None and running.held.until <= now:
                commands.append(self._command(running.held.success, running.held.prediction))
                running.held = None
        return commands

    def _command(self, success: Success, prediction: Prediction) -> AttemptSettled:
        return replace(as_settled(success, **self._time.stamp()), prediction=prediction)
