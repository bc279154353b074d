"""A model of the actual effects of an app's `once` functions, independent of the engine's records."""

from __future__ import annotations

from graft.engine import StartAttempt
from graft.engine.records import NONE
from graft.engine.state import State
from graft.ids import StepKey
from graft.plan import ErrorRecord
from tests.simulators.engine.effects import EffectModel, Position, role_of


class WorkerEffects(EffectModel):
    """An effect model in which a `once` function can outlive its attempt, and have its effect arbitrarily late.

    Checks read `happened`, so a check that overtakes such a function is truthfully negative.
    """

    def __init__(self) -> None:
        super().__init__()
        self.happened: set[Position] = set()
        self.running: dict[StartAttempt, Position] = {}
        # The latest attempt of each `once` step, until its worker confirms that it has ended.
        self._latest: dict[StartAttempt, Position] = {}
        self._confirmed: set[Position] = set()

    def begin(self, state: State, key: StepKey) -> None:
        super().begin(state, key)
        if role_of(state, key) == "body":
            position = self._position(state, key)
            self._latest = {attempt: other for attempt, other in self._latest.items() if other != position}
            self._confirmed.discard(position)
        if role_of(state, key) == "undo":
            running = self._running_in(self.subject_of(state, key))
            assert not running, f"an undo starts while the `once` function of {running} is still running"

    def start_function(self, state: State, attempt: StartAttempt) -> None:
        position = self._position(state, attempt.key)
        running = self._running_in(position)
        assert not running, f"{attempt} starts while the `once` function of {running} is still running"
        assert position not in self.happened, f"{attempt} repeats a `once` effect"
        self.running[attempt] = position
        self._latest[attempt] = position

    def end_function(self, attempt: StartAttempt, *, had_effect: bool) -> None:
        position = self.running.pop(attempt, None)
        if position is not None and had_effect:
            self.happened.add(position)

    def revive(self, state: State, key: StepKey) -> None:
        """Take back the loss of a `once` attempt, since its worker is going to report the real outcome."""
        if state.node_of(state.steps[key]).effect == "once":
            self.forget(self._position(state, key))

    def confirm(self, attempt: StartAttempt) -> None:
        if attempt in self._latest:
            self._confirmed.add(self._latest.pop(attempt))

    def forget_confirmations(self, run: int) -> None:
        """Allow for a retry, which revives steps that had finished when their confirmation arrived."""
        self._confirmed = {position for position in self._confirmed if position[0] != run}

    def is_confirmed(self, state: State, key: StepKey) -> bool:
        """Return whether the engine has been told that the function which a step waits for has ended."""
        return self.subject_of(state, key) in self._confirmed

    def settle(
        self, state: State, key: StepKey, status: str, error: ErrorRecord | None, value: bytes | None = None
    ) -> None:
        super().settle(state, key, status, error, value)
        if role_of(state, key) == "undo" and status in ("succeeded", "skipped"):
            undone = self.subject_of(state, key)
            self.happened = {position for position in self.happened if position[: len(undone)] != undone}

    def resolve(self, state: State, key: StepKey, had_effect: bool) -> None:
        """Make an operator's verdict true."""
        self.stop_functions(state, key)
        super().resolve(state, key, had_effect)
        if role_of(state, key) == "body" and not had_effect:
            self.happened.discard(self._position(state, key))

    def stop_functions(self, state: State, key: StepKey) -> None:
        """End the functions that hold a step back, as an operator must before overriding the engine."""
        if role_of(state, key) != "check":
            for attempt in self._running_in(self.subject_of(state, key)):
                del self.running[attempt]

    def subject_of(self, state: State, key: StepKey) -> Position:
        """Return the position of the step that a check or an undo is about, or else that of the step itself."""
        scope = state.scopes[key[:2]]
        if role_of(state, key) == "check":
            key = (scope.run, scope.parent_scope, scope.parent_ordinal)
        elif scope.of != NONE:
            key = (scope.run, scope.of, state.graph_of(scope).origin(scope.kind, key[2]))
        return self._position(state, key)

    def _running_in(self, outer: Position) -> list[StartAttempt]:
        return [attempt for attempt, position in self.running.items() if position[: len(outer)] == outer]
