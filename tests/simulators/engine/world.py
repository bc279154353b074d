"""An engine with simulated workers, expression evaluation and timers on one event heap.

An attempt's outcome depends only on the seed and its step's path, so removing a fault changes nothing else.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import Any, Final

from msgspec.structs import replace

from graft.engine import Applied, CancelAttempt, Decide, Happened, StartAttempt
from graft.engine.commands import AttemptSettled, Command, Decided, Decision, Hit, ReuseResults
from graft.engine.graph import constant_key, constant_priority, is_item, needs_decision, plan_graph
from graft.engine.records import NONE, UNDO, Scope
from graft.engine.scheduler.key_limits import called_flow
from graft.engine.shared_state import flow_scope
from graft.ids import KeyParts, StepKey
from graft.plan import Concurrency, ErrorRecord, Node, Plan, encode
from graft.plan.actions import WaitAction
from graft.reasons import parse_reason
from graft.sim.heap import Heap
from graft.sim.rng import SplitMix, stream
from graft.statuses import CACHED, FINAL, NO_ANSWER
from tests.simulators.engine.harness import MEMBER, EngineHarness
from tests.simulators.engine.plans import draw_added
from tests.simulators.engine.trial import Trial

AttemptResult = tuple[str, str, bytes]  # status, error type, value
MS: Final = 1000  # the heap counts microseconds
MACHINE: Final = (("cpu", 2000), ("disk", 1), ("memory", 4))  # default member resources

FAILED: Final[dict[str, Any]] = {"reason": "no", "error": ErrorRecord("expression", "no")}
OUTCOMES: Final[tuple[AttemptResult, ...]] = (
    *(("failed", error, b"") for error in ("exit.1", "exit.1", "http.402", "http.404", "python.E", "shortage")),
    *(("failed", error, b"") for error in ("exit.137", "http.connect.lost", "too_large")),
    *(("timed_out", error, b"") for error in ("timeout", "heartbeat")),
    ("skipped", "skipped", b""),
    ("deferred", "python.CannotStart", b""),
    ("cancelled", "", b""),
    ("lost", "", b""),
    ("succeeded", "", b"false"),
    ("succeeded", "", b"null"),
    ("hangs", "", b""),
)
"""The unusual outcomes of an attempt."""


def _scheduling(node: Node, rng: SplitMix) -> dict[str, Any]:
    """Draw a step's priority and concurrency key."""
    priority = constant_priority(node) or (node.priority is not None and rng.between(-1, 1))
    return {"priority": int(priority), "key": key_of(node.concurrency, rng)}


def key_of(bound: Concurrency | None, rng: SplitMix) -> str:
    """Return a concurrency key, drawing one if it is computed."""
    if bound is None or bound.key is None or bound.key[0] == "const":
        return "" if bound is None else constant_key(bound)
    return rng.choice(("k", "l"))


FLAT_OUTCOMES: Final[tuple[AttemptResult, ...]] = (
    ("failed", "exit.1", b""),
    ("failed", "http.402", b""),
    ("timed_out", "timeout", b""),
    ("skipped", "skipped", b""),
)


class EngineWorld(EngineHarness):
    """A self-driving engine harness. `crashed` holds the incarnations that no longer report results."""

    def __init__(self, trial: Trial) -> None:
        super().__init__(slots=(("*", trial.slots), ("run", 2)))
        self.trial = trial
        self.heap = Heap()
        self.ends: list[tuple[str, str, str]] = []  # (node, status, error type) of each finished attempt
        self.crashed: set[int] = set()
        self.ids: dict[str, int] = {}  # the runs that were started and not removed
        self.is_healed = False
        self.prompted = set[StepKey]()  # steps that are waiting for an answer
        self.answered = set[str]()  # ids of accepted answers
        self.fired = Counter[str]()
        self.scheduled_at = 0  # the last accepted scheduled time
        self._start_ms = self.now
        self._leaderless_ms = 0  # milliseconds spent without a leader
        self._tick_at: int | None = None

    def register(
        self, member: str = MEMBER, slots: tuple[tuple[str, int], ...] | None = None, **fields: object
    ) -> Applied:
        return super().register(member, slots, **({"resources": MACHINE} | fields))

    # Time

    @property
    def elapsed_ms(self) -> int:
        """Milliseconds since the start."""
        return self.heap.now_us // MS

    def call_later(self, delay_ms: int, call: Any, *args: Any) -> None:
        self.heap.after(delay_ms * MS, self._run_event, call, args)

    def _run_event(self, call: Any, args: tuple[Any, ...]) -> None:
        self.wall = self._start_ms + self.elapsed_ms
        self.now = self.wall - self._leaderless_ms
        call(*args)

    def freeze_time(self, milliseconds: int) -> None:
        """Hold engine time back, as during a period without a leader."""
        self._leaderless_ms += milliseconds
        self._tick_at = None

    def _set_tick(self) -> None:
        """Schedule a tick for the next timer."""
        state = self.engine.state
        due = [timers[0][0] - at for timers, at in ((state.timers, self.now), (state.wakes, self.wall)) if timers]
        if due:
            at = self.elapsed_ms + max(0, min(due))
            if self._tick_at is None or at < self._tick_at:
                self._tick_at = at
                self.call_later(at - self.elapsed_ms, self._tick, at)

    def _tick(self, at: int) -> None:
        if at == self._tick_at:
            self._tick_at = None
            self.timers(0)

    # Engine effects

    def apply(self, command: Command) -> Applied:
        applied = super().apply(command)
        for effect in sorted(applied.effects, key=lambda effect: not isinstance(effect, Happened)):
            self._handle_effect(effect)  # events first, because a drain evicts finished steps
        self._set_tick()
        return applied

    def _handle_effect(self, effect: object) -> None:
        match effect:
            case StartAttempt():
                self._run(effect)
            case CancelAttempt():
                self.call_later(self._rng("cancel", effect.key, effect.token).exponential(20), self._stop, effect)
            case Decide():
                self._decide(effect)
            case Happened():
                self._track_waits(effect)

    def take_over(self) -> None:
        """Resume the outstanding decisions as a new leader."""
        for effect in self.decides:
            self._decide(effect)
        self._set_tick()

    def _run(self, effect: StartAttempt) -> None:
        rng = self._rng("attempt", effect.key, effect.token)
        noise = 50 if self.is_healed else self.trial.noise
        outcomes = FLAT_OUTCOMES if self.trial.is_flat else OUTCOMES
        outcome: AttemptResult = rng.choice(outcomes) if rng.chance(noise) else ("succeeded", "", b"1")
        duration_ms = rng.exponential(rng.choice((5, 60, 300)))
        step = self.engine.state.steps[effect.key]
        if self.engine.state.node_of(step).cache is None:
            self._end_later(effect, outcome, duration_ms, rng)
        else:
            self.call_later(0, self._look_up, effect, self.engine.state.name_of(step), outcome, duration_ms, rng)
        self._look_ahead(effect)

    def _look_ahead(self, effect: StartAttempt) -> None:
        """Find hits for the queued siblings of an attempt. They may arrive twice, and after any fault."""
        state, (run, scope, _) = self.engine.state, effect.key
        siblings = (state.steps[run, scope, ordinal] for ordinal in state.children[run, scope])
        queued = [step for step in siblings if step.status == "queued" and state.node_of(step).cache]
        if not queued or not (rng := self._rng("look ahead", effect.key, effect.token)).chance(700):
            return
        hits = tuple(Hit(step.ordinal, step.token, b"1", CACHED, 1, b"") for step in queued)
        command = ReuseResults(run, scope, state.runs[run].revision, hits)
        for _ in range(1 + rng.chance(300)):
            self.call_later(rng.exponential(rng.choice((1, 100))), self._reuse, command, state.runs[run].plan)

    def _reuse(self, command: ReuseResults, plan: str) -> None:
        """Apply hits, and check that they finish only steps that still await their first attempt under that plan."""
        state = self.engine.state
        run = state.runs.get(command.run)
        is_current = run is not None and run.plan == plan and not run.paused
        keys = {hit.ordinal: (command.run, command.scope, hit.ordinal) for hit in command.hits}
        waiting = {ordinal for ordinal, key in keys.items() if self.last_events[key][::2] == ("queued", 0)}
        nodes = {ordinal: state.node_of(state.steps[keys[ordinal]]) for ordinal in waiting if is_current}
        finished = self.apply(replace(command, **self.stamp())).result
        assert set(finished) <= nodes.keys(), f"an outdated hit of {command} was accepted"
        for ordinal in finished:
            assert self.last_events[keys[ordinal]][0] == "succeeded", f"a hit of {command} has not finished its step"
            self.ends.append((nodes[ordinal].name, "succeeded", ""))
        self.fired["hits"] += len(finished)
        self.fired["outdated_hits"] += len(keys) - len(finished)

    def _end_later(
        self, effect: StartAttempt, outcome: AttemptResult, duration_ms: int, rng: SplitMix, key: KeyParts = ()
    ) -> None:
        if outcome[0] != "hangs":
            self.call_later(duration_ms, self.end_attempt, effect, outcome, rng.below(1 << 32), key)
            if rng.chance(30):  # resent after a lost reply
                self.call_later(duration_ms + rng.below(300), self.end_attempt, effect, outcome, 0)
        elif self.is_healed:
            self.call_later(5000, self.end_attempt, effect, ("timed_out", "timeout", b""), 0)

    def _look_up(
        self, effect: StartAttempt, node: str, outcome: AttemptResult, duration_ms: int, rng: SplitMix
    ) -> None:
        """Look an attempt up in the cache, under one of two keys."""
        key = (("inputs", bytes([rng.chance(200)])),)
        self.drain()
        cached = self.results.lookup(self.stored, node, key, self.engine.state.meta.wall)
        if cached is not None:
            self.fired["reused"] += 1
            self._end_later(effect, ("succeeded", "", cached), 1, rng)
        elif outcome[0] == "succeeded":
            self._end_later(effect, ("succeeded", "", b"%d" % rng.below(1000)), duration_ms, rng, key)
        else:
            self._end_later(effect, outcome, duration_ms, rng)

    def _stop(self, effect: CancelAttempt) -> None:
        running = self.attempts.get(effect.key)
        if running is not None and running.token == effect.token:
            self.end_attempt(running, ("cancelled", "", b""), 0)

    def end_attempt(self, effect: StartAttempt, outcome: AttemptResult, jitter: int, key: KeyParts = ()) -> None:
        """Report an attempt's outcome, and check that it is accepted only if the attempt is current."""
        if effect.incarnation in self.crashed:
            return
        status, kind, value = outcome
        error = ErrorRecord(kind, "it broke") if kind else None
        if self.attempts.get(effect.key) == effect:
            node = self.engine.state.node_of(self.engine.state.steps[effect.key])
            is_in_doubt = status == "failed" and node.effect == "once" and jitter % 2 == 1
            update = self._state_update(effect.key)
            self.ends.append((node.name, status, kind))
            files = b"[%d]" % jitter if status != "lost" and jitter % 3 == 0 else None
            adds = self._added(effect) if status == "succeeded" else None
            settled = self.settle(
                effect.key,
                status,
                error,
                value,
                jitter=jitter,
                state=update,
                cache_key=key,
                artifacts=files,
                adds=adds,
                is_in_doubt=is_in_doubt,
                had_no_effect=status == "failed" and node.effect == "once" and jitter % 8 == 2,
            )
            assert settled.refused is None, f"{effect} was rejected"
            return
        self.fired["late"] += 1
        command = AttemptSettled(
            *effect.key, token=effect.token, status=status, value=value, error=error, **self.stamp()
        )
        assert self.apply(command).refused is not None, f"the stale {effect} was accepted"

    def _added(self, effect: StartAttempt) -> bytes | None:
        """Draw the nodes that an expanding step adds."""
        rng = self._rng("add", effect.key, effect.token)
        if not self.engine.state.node_of(self.engine.state.steps[effect.key]).expands or rng.chance(300):
            return None
        self.fired["added"] += 1
        return encode(draw_added(rng))

    def _state_update(self, key: StepKey) -> bytes | None:
        """Return an attempt's state update, if its flow has state. Undos and checks have none."""
        state = self.engine.state
        step, scope = state.steps[key], state.scopes[key[:2]]
        if scope.of != NONE or state.graph_of(scope).role != "body":
            return None
        fields = state.graph_of(flow_scope(state, step)).block.state
        return f'{{"count":1,"names":"{state.node_of(step).name}"}}'.encode() if fields else None

    # Answers

    def _track_waits(self, happened: Happened) -> None:
        """Schedule answers for most waits, and record how each wait finished."""
        for scope, ordinal, status, reason, _ in happened.events:
            key = (happened.run, scope, ordinal)
            if status == "waiting" and parse_reason(reason).awaits_answer:
                self.prompted.add(key)
                rng = self._rng("answer", key)
                if self.trial.is_flat or rng.chance(600):
                    self.call_later(rng.exponential(300), self.reply, key)
            elif key in self.prompted and status in FINAL:
                self.prompted.discard(key)
                step = self.engine.state.steps.get(key)  # a cache lookup may have evicted it
                if step is not None and status != "cancelled":
                    error = "" if step.error is None else step.error.type
                    self.ends.append((self.engine.state.node_of(step).name, status, error))

    def reply(self, key: StepKey) -> None:
        """Answer a step if it is still waiting. A signal is resent if another step consumes it."""
        step, id = self.engine.state.steps.get(key), f"{key} {len(self.log)}"
        if step is None or not step.awaits_answer:
            return
        action = self.engine.state.node_of(step).action
        if isinstance(action, WaitAction) and action.signal:
            self.send(id, key[0], action.signal)
            if step.awaits_answer:
                self.call_later(1, self.reply, key)
        else:
            self.send_answer(id, key, self._rng("reply", key).chance(self.trial.noise))
            assert not step.awaits_answer, f"{step} is still waiting after its answer"

    def send_answer(self, id: str, key: StepKey, refuses: bool) -> None:
        self._once(id, lambda: self.answer(key, id, None if refuses else b"{}"))

    def send(self, id: str, run: int, name: str) -> None:
        self._once(id, lambda: self.signal(name, id, run=run))

    def _once(self, id: str, answer: Callable[[], Applied]) -> None:
        """Submit an answer, and check that a duplicate is accepted without effect."""
        before = set(self.prompted)
        refused = answer().refused
        if id in self.answered:
            assert refused is None, f"the duplicate answer {id} was rejected: {refused}"
            assert self.prompted == before, f"the answer {id} counted twice"
        elif refused is None:
            self.answered.add(id)

    # Decisions

    def _decide(self, effect: Decide) -> None:
        """Evaluate a decision now and apply it later, sometimes twice as after a failover."""
        rng = self._rng("decide", effect.key, effect.generation, effect.level)
        decision = self._decision(effect, rng)
        if decision is not None:
            self.call_later(rng.exponential(5), self._decided, effect, decision)
            if rng.chance(50):
                self.call_later(rng.below(200), self._decided, effect, decision)

    def _decided(self, effect: Decide, decision: Decision) -> None:
        if effect in self.decides:
            self.decides.remove(effect)
        self.apply(Decided(effect.key[0], effect.generation, (decision,), **self.stamp()))

    def _decision(self, effect: Decide, rng: SplitMix) -> Decision | None:
        state, (run, scope_no, ordinal) = self.engine.state, effect.key
        if ordinal == NONE:
            scope = state.scopes.get((run, scope_no))
            if scope is None:
                return None
            return Decision(scope_no, ordinal, **self._end_of(scope), number=scope.created)
        step = state.steps.get(effect.key)
        if step is None or step.status != "ready":
            return None
        if step.reason == NO_ANSWER:
            return Decision(scope_no, ordinal, "value", data=b"0")
        decision = Decision(scope_no, ordinal, **self._draw_decision(state.node_of(step), effect.level, rng))
        if decision.kind == "params" and state.scope_of(step).is_call(ordinal):
            self.fired["flow_key"] += 1
            return replace(decision, flow_key=key_of(called_flow(state, step).block.concurrency, rng))
        return decision

    def first_decisions(self, plan: Plan, run_id: str) -> tuple[Decision, ...]:
        """Draw the decisions for initial steps that are bundled with a start."""
        rng, block = stream(self.trial.seed, "first", run_id), plan_graph(plan, "").blocks[0]
        ordinals = [ordinal for ordinal in block.sources if needs_decision(block.nodes[ordinal], 0) and rng.chance(300)]
        return tuple(Decision(0, ordinal, **self._draw_decision(block.nodes[ordinal], 0, rng)) for ordinal in ordinals)

    def _end_of(self, scope: Scope) -> dict[str, Any]:
        """Draw a flow's outputs or a loop's `until` result."""
        rng = self._rng("conclude", (scope.run, scope.no, NONE), scope.created)
        if rng.chance(50):
            return {"kind": "fail", **FAILED}
        if scope.kind != "loop":
            return {"kind": "outputs", "data": b"{}"}
        return {"kind": "again", **FAILED} if rng.chance(600) else {"kind": "done"}

    def _draw_decision(self, node: Node, level: int, rng: SplitMix) -> dict[str, Any]:
        if level == 0 and node.when is not None and rng.chance(200):
            return {"kind": "skip", "reason": "no"}
        if rng.chance(30) and not self.trial.is_flat:  # the reference model does not cover expression errors
            return {"kind": "fail", **FAILED}
        scheduling = _scheduling(node, rng) if is_item(node, level) else {}
        layer = node.layer(level)
        if layer == "map":
            count = rng.below(5)
            data = f"[null,{list(range(count))}]".replace(" ", "").encode()
            reused = tuple((i, b"0") for i in range(count) if rng.chance(300)) if rng.chance(100) else ()
            return {"kind": "items", "data": data, "number": count, "reused": reused}
        if layer == "loop":
            return {"kind": "go", **scheduling}
        match node.kind:
            case "value":
                return {"kind": "value", "data": b"1"}
            case "sleep":
                return {"kind": "sleep", "number": rng.below(600)}
            case "until":
                return {"kind": "until", "number": self.engine.state.meta.clock + rng.between(-200, 600)}
            case "wait":
                return {"kind": "wait", "data": b'"well?"', "reason": "well?"}
            case "fail":
                return {"kind": "fail", **FAILED}
            case "flow":
                return {"kind": "params", "data": b"{}", **scheduling}
        return {"kind": "go", **scheduling}

    # Randomness

    def _rng(self, purpose: str, key: StepKey, *more: int) -> SplitMix:
        """Return a stream that depends on the step's path, but not on the rest of the plan."""
        return stream(self.trial.seed, purpose, *self.path_of(key), *more)

    def path_of(self, key: StepKey) -> list[str]:
        """Return the path components from a step up to its run."""
        state, (run, no, ordinal) = self.engine.state, key
        parts: list[str] = []
        while True:
            scope = state.scopes.get((run, no))
            if scope is None:
                return [*parts, "?", str(run)]
            if ordinal not in (NONE, UNDO):
                parts.append(str(ordinal) if scope.node != NONE else state.graph_of(scope).nodes[ordinal].name)
            else:
                parts.append("undo" if ordinal == UNDO else "")
            if scope.parent_scope == NONE:
                return [*parts, str(run)]
            no, ordinal = scope.parent_scope, scope.parent_ordinal
