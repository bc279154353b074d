"""An independent model of step side effects, derived from attempt outcomes.

It checks that a `once` step never reruns while its effect may persist, and that an unsuccessful run compensates every
effect that has an undo. A failure may hide an effect too, so a failed `once` step that has a check may run again only
after a verdict, or as a policy that lists the error allows.
"""

from __future__ import annotations

from typing import Any, NamedTuple

from attrs import evolve

from graft.engine.records import NONE, Scope
from graft.engine.replay_rules import CHECKED_FAILURE_RULES
from graft.engine.state import State
from graft.ids import StepKey
from graft.plan import ErrorRecord, Node
from graft.plan.apps import NO_WORKER, REPLAY
from graft.reasons import parse_reason
from graft.statuses import FINALLY_FAILED, NOT_UNDONE

Position = tuple[int, ...]  # the run and the ordinals from the root, stable across generations
ABSENT = ("http.404", "http.410")
LATE = ("lost", "timed_out", "cancelled")


class Failure(NamedTuple):
    """A failed attempt of a `once` step."""

    name: str
    is_listed: bool  # the step's policy names the error in `on`
    next_attempt: int  # the number of a retry by that policy; a manual retry starts again from 1


class EffectModel:
    def __init__(self) -> None:
        self.uncompensated: dict[Position, Node] = {}
        self.final: set[Position] = set()  # effects of `finally` steps, which are never undone
        self.given_up: set[int] = set()  # runs in which an undo was cancelled
        self.failures: dict[Position, Failure] = {}  # of `once` steps, until their effect is ruled out

    def begin(self, state: State, key: StepKey) -> None:
        node, position = state.node_of(state.steps[key]), self._position(state, key)
        failure = self.failures.pop(position, None)
        if failure is not None and failure.name == node.name and node.check is not None:
            is_listed_retry = failure.is_listed and state.steps[key].attempt >= failure.next_attempt
            assert is_listed_retry, f"the failed `once` step {node.name} runs again without its check"
        if role_of(state, key) == "body" and node.effect == "once":
            previous = self.uncompensated.get(position)  # a different node may have been added at this position
            assert previous is None or previous.effect != "once", f"the `once` step {node.name} runs again"
        scope = state.scopes[key[:2]]
        if scope.of != NONE and scope.kind == "body" and key[0] not in self.given_up:
            self._check_order(state, scope, key[2])

    def _check_order(self, state: State, scope: Scope, ordinal: int) -> None:
        """Check that a step is undone only after all its dependents."""
        undone = state.scopes[scope.run, scope.of]
        if undone.outcome == "succeeded":
            return  # only the losers of races are undone
        graph, origin = state.graph_of(undone), state.graph_of(scope).origin(scope.kind, ordinal)
        dependents = {graph.nodes[origin].name}
        for node in graph.block.nodes:  # nodes are in topological order
            if not dependents.isdisjoint((*node.needs, *node.after)):
                dependents.add(node.name)
        *parents, _ = self._position(state, (scope.run, undone.no, origin))
        for i in graph.body:
            node = graph.nodes[i]
            prefix = (*parents, i)
            if i != origin and node.name in dependents:
                below = [at for at in self.uncompensated if at[: len(prefix)] == prefix and at not in self.final]
                remaining = [self.uncompensated[at].name for at in below if self.uncompensated[at].undo is not None]
                assert not remaining, f"{graph.nodes[origin].name} is undone before {remaining}"

    def settle(
        self, state: State, key: StepKey, status: str, error: ErrorRecord | None, value: bytes | None = None
    ) -> None:
        if error is not None and error.type in ("shortage", NO_WORKER):
            return  # it never started
        scope = state.scopes[key[:2]]
        match role_of(state, key):
            case "check" if status == "skipped" or value == b"false" or (error is not None and error.type in ABSENT):
                self.forget(self._position(state, (scope.run, scope.parent_scope, scope.parent_ordinal)))
            case "undo" if status in ("succeeded", "skipped"):
                origin = state.graph_of(scope).origin(scope.kind, key[2])
                self.forget(self._position(state, (scope.run, scope.of, origin)))
            case "body" if status in ("succeeded", *LATE) or (error is not None and error.type == "timeout"):
                position = self._position(state, key)
                self.uncompensated[position] = state.node_of(state.steps[key])
                if _is_final(state, key):
                    self.final.add(position)

    def lose_response(self, state: State, key: StepKey) -> None:
        """Record the effect of a `once` step that has raised. It must not repeat, but need not be undone."""
        self.uncompensated[self._position(state, key)] = evolve(state.node_of(state.steps[key]), undo=None)

    def fail(self, state: State, key: StepKey, error: ErrorRecord) -> None:
        """Record a failure that does not rule out an effect."""
        step = state.steps[key]
        node = state.node_of(step)
        has_started = error.type not in ("shortage", "http.connect", NO_WORKER, REPLAY)
        is_once = node.effect == "once" and role_of(state, key) == "body"
        if has_started and is_once and state.meta.rules >= CHECKED_FAILURE_RULES:
            is_listed = node.retry is not None and node.retry.on != ("*",) and error.matches(node.retry.on)
            self.failures[self._position(state, key)] = Failure(node.name, is_listed, step.attempt + 1)

    def resolve(self, state: State, key: StepKey, had_effect: bool) -> None:
        scope = state.scopes[key[:2]]
        if scope.of != NONE:
            if had_effect:
                self.settle(state, key, "succeeded", None)
        elif not had_effect:
            self.forget(self._position(state, key))

    def forget(self, position: Position) -> None:
        """Remove the effects at and below a position, which were undone or never happened."""
        self.failures = {other: item for other, item in self.failures.items() if other[: len(position)] != position}
        self.uncompensated = {
            other: node for other, node in self.uncompensated.items() if other[: len(position)] != position
        }

    def end(self, run: int, status: str, reason: str) -> None:
        reason = parse_reason(reason).text.removesuffix(f"; {NOT_UNDONE}")  # which a forced failover adds
        if status == "succeeded" or reason == FINALLY_FAILED or run in self.given_up:
            return
        remaining = [
            node.name
            for position, node in self.uncompensated.items()
            if position[0] == run and node.undo is not None and position not in self.final
        ]
        assert not remaining, f"the run finished as {status} without undoing {remaining}"

    def _position(self, state: State, key: StepKey) -> Position:
        run, no, ordinal = key
        ordinals = [ordinal]
        scope: Scope = state.scopes[run, no]
        while scope.parent_scope != NONE:
            ordinals.append(scope.parent_ordinal)
            scope = state.scopes[run, scope.parent_scope]
        return (run, *reversed(ordinals))


def _is_final(state: State, key: StepKey) -> bool:
    """Return whether a step is inside a `finally` block, at any depth."""
    run, no, ordinal = key
    while no != NONE:
        scope = state.scopes[run, no]
        if scope.node == NONE and ordinal in state.graph_of(scope).finals:
            return True
        no, ordinal = scope.parent_scope, scope.parent_ordinal
    return False


def role_of(state: State, key: StepKey) -> Any:
    return state.graph_of(state.scopes[key[:2]]).role
