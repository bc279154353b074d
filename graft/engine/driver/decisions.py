"""The leader's queue of expressions that the engine is waiting for.

Expressions are evaluated in time slices and proposed per run. The queue is not persisted: a new leader rebuilds it from
the state.

A step asks for its concurrency key when its decision is applied. So the decisions that may yield the same key are
proposed in order: while one of them waits for the thread or for a retry, the later ones wait behind it.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from typing import Any, Final, NamedTuple

from graft.engine import Decide, Engine, steps
from graft.engine.commands import Command, Decided, Decision
from graft.engine.driver.engine_time import EngineTime
from graft.engine.driver.orders import ProposeCommand
from graft.engine.driver.peer_calls import PeerCalls
from graft.engine.driver.state.evaluation import Decider
from graft.engine.driver.state.spilled_values import NeedsThread
from graft.engine.driver.successors import Successors
from graft.engine.records import NONE
from graft.interfaces import Clock
from graft.plan import Block, Node
from graft.plan.actions import PeerAction

MAX_DECIDED_BYTES: Final = 256 << 10  # per batched command
MAX_DECIDING_SECONDS: Final = 0.005  # per time slice; this blocks Raft, and proposing takes as long again
RETRY_SECONDS: Final = 0.05


class DecisionRequest(NamedTuple):
    """The arguments of `Decider.decide`."""

    effect: Decide
    block: Block
    node: Node | None


class Decisions:
    """Pending decisions. In a cluster a proposal can be rejected and retried; a standalone log accepts them all."""

    def __init__(
        self,
        engine: Engine,
        decider: Decider,
        peer_calls: PeerCalls,
        successors: Successors,
        time: EngineTime,
        clock: Clock,
    ) -> None:
        self._peer_calls = peer_calls
        self._successors = successors
        self._engine, self._decider, self._time, self._clock = engine, decider, time, clock
        self._waiting: deque[Decide] = deque()
        self._backlog: Iterator[Decide | None] = iter(())  # left by earlier leaders
        self._rejected: list[Decide] = []  # evaluated, but rejected by the log
        self._large: deque[tuple[Decide, str]] = deque()  # with their key prefixes; evaluated in a thread
        # By key prefix, the last of `_large` until it is finished.
        self._last_large: dict[str, Decide] = {}
        # The key prefixes in `_rejected`.
        self._rejected_prefixes: set[str] = set()
        self.next_deadline = math.inf  # the monotonic time of the next poll
        self.is_standalone = False
        self.has_more = False  # the last time slice left work to do

    def start_term(self) -> None:
        self._backlog, self.has_more = self._engine.search_undecided(), True

    def end_term(self) -> None:
        self._backlog, self.next_deadline, self.has_more = iter(()), math.inf, False
        self._waiting.clear()
        self._large.clear()
        self._last_large.clear()
        self._rejected.clear()
        self._rejected_prefixes.clear()

    def add(self, effect: Decide) -> None:
        """Queue a decision if this member is the leader."""
        if self._time.leads:
            self._waiting.append(effect)

    @property
    def has_pending(self) -> bool:
        return bool(self._waiting)

    @property
    def may_take_keys(self) -> bool:
        """True if a step that is decided now overtakes no other at its key. Only the leader can tell."""
        return self._time.leads and not (self._waiting or self.has_more or self._last_large or self._rejected_prefixes)

    def poll(self) -> list[ProposeCommand]:
        """Evaluate decisions for one time slice, and set `has_more` if any remain."""
        now = self._clock.monotonic()
        if now >= self.next_deadline:
            self._waiting.extendleft(reversed(self._rejected))
            self._rejected.clear()
            self._rejected_prefixes.clear()
            self.next_deadline = math.inf
        if not (self._waiting or self.has_more):
            return []
        self.has_more = False
        by_run: dict[tuple[int, int], list[tuple[Decide, Decision]]] = {}
        peer_calls: list[ProposeCommand] = []
        while (effect := self._next()) is not None:
            request = self._request(effect)
            if effect.key[1] == NONE:
                # Start the successor of a finished run, unless that is obsolete.
                if (successor := self._successors.command(effect.key[0])) is not None:
                    peer_calls.append(self._retried_proposal(successor, [effect]))
            elif request is None:
                pass
            elif request.node is not None and type(request.node.action) is PeerAction:
                peer_calls += self._call_peer(effect, request.node.action)
            elif (decision := self._decide(request)) is not None:
                by_run.setdefault((effect.key[0], effect.generation), []).append((effect, decision))
            if self._clock.monotonic() >= now + MAX_DECIDING_SECONDS:
                self.has_more = True
                break
        proposals = [self._proposal(*run, batch) for run, decided in by_run.items() for batch in batches(decided)]
        return proposals + peer_calls

    def _next(self) -> Decide | None:
        for effect in self._backlog:
            self.has_more = effect is None
            return effect
        return self._waiting.popleft() if self._waiting else None

    def _decide(self, request: DecisionRequest) -> Decision | None:
        """Evaluate a decision, or return None if it is large or has to wait behind another."""
        prefix = self._key_prefix(request.effect)
        if prefix in self._rejected_prefixes:
            self._rejected.append(request.effect)
            return None
        if prefix not in self._last_large:
            with suppress(NeedsThread):
                return self._decider.decide(*request)
        self._large.append((request.effect, prefix))
        if prefix:
            self._last_large[prefix] = request.effect
        return None

    def _key_prefix(self, effect: Decide) -> str:
        """Return the prefix of the concurrency key that a decision leads to, or "" if it leads to none."""
        state = self._engine.state
        step = state.steps.get(effect.key)
        if step is None or state.node_of(step).concurrency is None:
            return ""
        return steps.key_prefix(state, step)

    def _call_peer(self, effect: Decide, action: PeerAction) -> list[ProposeCommand]:
        """Return the proposal for a call to another run, or none if it is too early for that."""
        command = self._peer_calls.command(effect, action)
        if command is None:
            self._retry_later([effect])
            return []
        return [self._retried_proposal(command, [effect])]

    @property
    def has_large(self) -> bool:
        return bool(self._large)

    def take_large(self) -> Iterator[DecisionRequest]:
        """Yield the decisions that involve spilled values. Propose each (`finish_large`) before taking the next."""
        while self._large:
            effect, prefix = self._large.popleft()
            if (request := self._request(effect)) is not None:
                yield request
            if self._last_large.get(prefix) is effect:
                del self._last_large[prefix]

    def finish_large(self, effect: Decide, decision: Decision) -> ProposeCommand | None:
        """Return the proposal for a large decision, unless it has become obsolete."""
        if not self.is_awaited(effect):
            return None
        return self._proposal(effect.key[0], effect.generation, [(effect, decision)])

    def is_awaited(self, effect: Decide) -> bool:
        return self._time.leads and self._request(effect) is not None

    def _request(self, effect: Decide) -> DecisionRequest | None:
        """Return what to evaluate, or None if the decision is obsolete. A paused run requests it again on resume."""
        run_no, scope_no, ordinal = effect.key
        state = self._engine.state
        run, scope = state.runs.get(run_no), state.scopes.get((run_no, scope_no))
        if run is None or scope is None or run.paused or run.generation != effect.generation:
            return None
        step = state.steps.get(effect.key)
        if scope.status != "concluding" if ordinal == NONE else step is None or step.status != "ready":
            return None
        graph = state.graph_of(scope)
        if step is not None:
            return DecisionRequest(effect, graph.block, state.node_of(step))
        return DecisionRequest(effect, graph.block, None if scope.node == NONE else graph.nodes[scope.node])

    def _proposal(self, run: int, generation: int, decided: list[tuple[Decide, Decision]]) -> ProposeCommand:
        command = Decided(run, generation, tuple(decision for _, decision in decided), **self._time.stamp())
        return self._retried_proposal(command, [effect for effect, _ in decided])

    def _retried_proposal(self, command: Command, effects: list[Decide]) -> ProposeCommand:
        on_rejected = None if self.is_standalone else partial(self._retry_later, effects)
        return ProposeCommand(command, _ignore_result, on_rejected)

    def _retry_later(self, effects: list[Decide], error: Exception | None = None) -> None:
        """Schedule a retry if this member still leads. After an `error`, the log may only have been full."""
        if self._time.leads:
            self._rejected += effects
            self._rejected_prefixes.update(filter(None, map(self._key_prefix, effects)))
            self.next_deadline = min(self.next_deadline, self._clock.monotonic() + RETRY_SECONDS)
            self.has_more = True  # wake the host so that it sees the new deadline


def _ignore_result(applied: Any) -> None:
    """Discard the result. The consequences of a decision arrive as effects."""


def batches(decided: list[tuple[Decide, Decision]]) -> Iterator[list[tuple[Decide, Decision]]]:
    """Split decisions into batches that fit in a log entry."""
    batch: list[tuple[Decide, Decision]] = []
    size = 0
    for effect, decision in decided:
        data = len(decision.data or b"") + sum(len(value) for _, value in decision.reused)
        if batch and size + data > MAX_DECIDED_BYTES:
            yield batch
            batch, size = [], 0
        batch.append((effect, decision))
        size += data
    yield batch
