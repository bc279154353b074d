"""Mocked step attempts and a ledger of their side effects.

An attempt's behavior depends only on the seed, the step path and the attempt number, so removing a fault changes
nothing else. An attempt takes effect some time before it finishes, which leaves a window for crashes.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Container, Mapping
from contextlib import suppress
from functools import partial
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, Protocol
from zlib import crc32

import msgspec
from attrs import Factory, define, evolve, field, frozen
from msgspec.structs import replace

from graft.errors import ExpressionError, UsageError
from graft.expressions import ProgramCache
from graft.ids import KeyParts, StepKey
from graft.plan import ErrorRecord, Node
from graft.plan.actions import evaluated_fields
from graft.plan.added_nodes import NextNode, encode_next
from graft.plan.calls import describe_signal, is_function, needs_coroutine
from graft.plan.computed_limits import has_timeout
from graft.plan.error_types import NOTIFY_UNDELIVERED, PREEMPTED, classes_of
from graft.plan.records import INPUTS
from graft.plan.sim_settings import LATE_ERROR, LOST_REPLY, OCCURRENCE, Mock, Simulation
from graft.plan.state import validate_update
from graft.plan.tags import for_validation
from graft.plan.types import Type, problems
from graft.plan.validators import is_validator
from graft.sim.exception_classes import classes_named
from graft.sim.flow.cluster import FlowCluster
from graft.sim.flow.cooperation.interaction import Streams
from graft.sim.flow.interfaces import AttemptHost, KnownSteps
from graft.sim.flow.mock_values import ValueUsage, example_value
from graft.sim.flow.models import Declined, ServiceModels, StepEffect
from graft.sim.flow.task_faults import TIMED_OUT
from graft.sim.flow.variants import VariedResults
from graft.sim.rng import SplitMix, stream
from graft.statuses import OutcomeStatus
from graft.worker.assignment import Assignment, CacheHit, Outcome
from graft.worker.cache.values import digest_of, expression_part, input_values
from graft.worker.inputs import evaluate_input
from graft.worker.python.lost_responses import leaves_in_doubt, rules_out_effect

if TYPE_CHECKING:
    from graft.sim.in_process.functions import FlowFunctions


PREEMPTION: Final = "preemption"
LATENCY_US: Final = 100_000  # default mean step duration
CACHE_HIT_US: Final = 5_000  # duration of a cache hit
ACTIVATION_US: Final = 1_000  # duration of an attempt of an async flow's function
STOP_US: Final = 20_000  # mean cancellation latency
ERRORS: Final = {
    "run": "exit.1",
    "exec": "exit.1",
    "http": "http.503",
    "python": "python.RuntimeError",
    "notify": NOTIFY_UNDELIVERED,
}
"""The error of a step that fails before taking effect, by node kind."""

LOST: Final = {
    "run": "signal.SIGKILL",
    "exec": "signal.SIGKILL",
    "http": "http.connect.lost",
    "python": "lost",
    "notify": NOTIFY_UNDELIVERED,
}
"""The error of a step whose reply is lost, by node kind. A function's result is lost with its process."""

SENT: Final = {
    "run": ("env",),
    "exec": ("env",),
    "http": ("json", "body", "query"),
    "python": ("with_",),
    "notify": ("body",),
}
"""The action fields that hold the payload, by node kind and in order of preference."""

TITLES: Final = {
    "timeout": "the timeout expired",
    "signal.SIGKILL": "the process was killed",
    "http.connect.lost": "no response was received",
}

_ITEM = re.compile(r"\[[^\[\]]*\]")


def cache_key(assignment: Assignment, lookup: Callable[[str], Any]) -> KeyParts:
    """Return the key of a simulated attempt. Raises ExpressionError.

    Files and code are ignored, because they are constant during a simulation.
    """
    node = assignment.node
    assert node.cache is not None, f"{assignment.path} has no cache"
    inputs = input_values(node, lambda tree: evaluate_input(assignment, tree, lookup), lookup)
    return tuple(
        expression_part(node, part, evaluate_input(assignment, part, lookup))
        if isinstance(part, tuple)
        else (part, digest_of(inputs if part == INPUTS else None))
        for part in node.cache.key
    )


# The rules by which a real worker skips or rejects an attempt


def skipped(assignment: Assignment, error: str) -> Outcome | None:
    """Return the outcome if the step skips itself with this error. An error in a check is never its verdict."""
    codes = getattr(assignment.node.action, "skip_on", ())
    if assignment.is_check or error not in ("python.Skip", *(f"exit.{code}" for code in codes)):
        return None
    return Outcome("skipped", error=ErrorRecord(error, "simulated"))


def false_check(assignment: Assignment, *, took_effect: bool) -> Outcome:
    """Return the outcome of a check whose step had no effect, or had one with the result `false`."""
    if took_effect and assignment.node.kind != "python":
        return _rejected("the result `false` is ambiguous")
    if codes := getattr(assignment.node.action, "skip_on", ()):
        return Outcome("skipped", error=ErrorRecord(f"exit.{codes[0]}", "the step had no effect"))
    if assignment.node.kind == "http":
        return Outcome("failed", error=ErrorRecord("http.404", "the step had no effect"))
    return Outcome("succeeded", b"false")


def rejected_result(assignment: Assignment, value: Any) -> Outcome | None:
    """Return the outcome if a result does not match the step's `returns`."""
    if assignment.is_check or assignment.node.returns is None:
        return None
    mismatches = problems(assignment.node.returns, for_validation(value))
    return _rejected(f"the result does not match `returns`: {mismatches[0]}") if mismatches else None


def rejected_update(assignment: Assignment, update: Any) -> Outcome | None:
    """Return the outcome if a state update does not match `[state]`."""
    mismatches = validate_update(assignment.state, update) if update else ()
    return _rejected(mismatches[0]) if mismatches else None


def _rejected(title: str) -> Outcome:
    return Outcome("failed", error=ErrorRecord("output_schema", title))


# Results and durations from a recorded run


def recorded_value[T](samples: Mapping[str, T], path: str) -> T:
    """Return a step's sample. An item that was not recorded borrows that of another item, the same in every seed."""
    if path in samples:
        return samples[path]
    return next(islice(samples.values(), crc32(path.encode()) % len(samples), None))


def mocked_latency_us(mock: Mock, path: str, rng: SplitMix) -> int | None:
    """Draw the explicit latency ±50%, or else the recorded one ±20%. Return None if there is neither."""
    if mock.latency_ms is not None:
        return mock.latency_ms * rng.between(500, 1500)
    if mock.recorded_ms:
        return max(1, recorded_value(mock.recorded_ms, path)) * rng.between(800, 1200)
    return None


# Attempts and their effects


def step_name(path: str) -> str:
    """Return a step's name in `[sim]`, which is its path without item keys or the run prefix.

    The undo of `group/step` has the path `group.undo/step.undo`, and the name `group/step.undo`.
    """
    name = _ITEM.sub("", path).rpartition(":")[2]
    if name.endswith(".undo/check"):
        return step_name(name.removesuffix("/check")) + "/check"
    return name.replace(".undo/", "/")


def known_name(path: str, known: Container[str]) -> str:
    """Return a step's name among `known`. An added step or a call uses the name of its template node."""
    name = step_name(path)
    if name in known:
        return name
    *scopes, node = OCCURRENCE.sub("", name).split("/")
    checked = [f"{scopes[-1]}/check"] if node == "check" and scopes else []
    return next((other for other in (*checked, name.rpartition("/")[2], node) if other in known), name)


def task_name(name: str) -> str:
    """Return the name of the step that an undo or a check belongs to, or else `name` itself."""
    return name.removesuffix("/check").removesuffix(".undo")


def is_call(node: Node) -> bool:
    """Return whether a node is a task or a closure of an async flow, which gets its exact result or exception."""
    return getattr(node.action, "role", "") in ("call", "inline")


def is_effect_tracked(node: Node) -> bool:
    """Return whether the engine acts on its belief that a step has, or has not, had its effect."""
    return node.undo is not None or node.effect == "once"


def error_after_effect(failure: str, node: Node) -> str:
    """Return the error with which an injected failure ends an attempt that has had its effect, or "" for any other."""
    if failure == PREEMPTION:
        return PREEMPTED
    if failure == LATE_ERROR and node.kind == "python":  # a function that is merely lost would run again
        return "timeout" if is_effect_tracked(node) and has_timeout(node) else ERRORS[node.kind]
    return LOST[node.kind] if failure in (LOST_REPLY, LATE_ERROR) else ""


@frozen(eq=False)
class StepShape:
    """What the compiler has inferred about a step. `is_declared` is membership in `Simulation.declared`."""

    type: Type
    usage: ValueUsage | None
    is_declared: bool


def shape_key(node: Node) -> tuple[object, ...]:
    """Identify a node of an async flow. Its steps may share a name, as requests do, and differ in all else."""
    return node.name, node.action, node.returns, node.effect


@frozen
class SideEffect:
    """A side effect of a step. `undoes` is the key of the effect that it compensates."""

    run: str
    name: str
    path: str
    key: str
    member: str
    undoes: str
    node: Node = field(eq=False, repr=False)
    is_declared: bool
    is_real: bool = False


class EffectLedger:
    """The ordered side effects of a simulation.

    `attempt_counts` is keyed by path. `overlaps` holds the `OverlapQuery.variable` of each overlap that occurred,
    and `overlap_keys` the key of each step path for each such variable.
    """

    def __init__(self) -> None:
        self.all: list[SideEffect] = []
        self._times = Counter[tuple[str, str]]()  # of `all`, by name and key
        self.failover_at: int | None = None  # the length of `all` at a forced failover
        self.attempt_counts = Counter[str]()
        self.names: dict[str, str] = {}  # by path
        self.nodes: dict[str, Node] = {}
        self.peaks = Counter[str]()  # the most concurrent attempts, by step name
        self.overlaps = set[str]()
        self.overlap_keys: dict[str, dict[str, Any]] = {}

    def add(self, effect: SideEffect) -> None:
        self.all.append(effect)
        self._times[effect.name, effect.key] += 1

    def is_repeated(self, effect: SideEffect) -> bool:
        """Return whether an effect is among the `current` ones more than once."""
        if self._times[effect.name, effect.key] < 2:  # The usual case must not scan them all.
            return False
        return sum((other.name, other.key) == (effect.name, effect.key) for other in self.current()) > 1

    def count(self, name: str) -> int:
        """Count a step's effects with distinct idempotency keys."""
        return len({effect.key for effect in self.all if effect.name == name})

    def attempts(self, name: str) -> int:
        return sum(count for path, count in self.attempt_counts.items() if self.names[path] == name)

    def of_run(self, prefix: str) -> EffectLedger:
        """Return the effects and attempts of one run, whose paths have `prefix`."""
        ledger = EffectLedger()
        ledger.all = [effect for effect in self.all if effect.path.startswith(prefix)]
        ledger.attempt_counts.update({path: n for path, n in self.attempt_counts.items() if path.startswith(prefix)})
        ledger.names = self.names
        return ledger

    def current(self) -> list[SideEffect]:
        """Return all effects but those undone before a forced failover, which the new primary may rightly repeat."""
        if not self.failover_at:
            return self.all
        before, after = self.all[: self.failover_at], self.all[self.failover_at :]
        return _uncompensated(before) + after

    def uncompensated(self) -> list[SideEffect]:
        """Return the effects that were not compensated."""
        return _uncompensated(self.current())


def _uncompensated(effects: list[SideEffect]) -> list[SideEffect]:
    undone = {effect.undoes for effect in effects if effect.undoes}
    return [effect for effect in effects if not effect.undoes and effect.key not in undone]


@define(eq=False)
class MockAttempt:
    """A running mocked attempt.

    Attributes:
        path: The step path, qualified by its run.
        number: The attempt number, from 1.
        error: The error type that it will fail with, or "".
        keys: Its overlap keys, by `OverlapQuery.variable`.
        outlasts_stop: True if it ignores cancellation.
        outcome: What a function has returned or raised in place of the mock.
        is_activation: It only runs the function of an async flow.
        heartbeat_value: Returns the value of the last heartbeat that such a function has sent.
        start_delay_us: The additional time that passes before it starts its work.
        end_delay_us: The additional time that passes between its effect and its result.
    """

    process: AttemptHost
    assignment: Assignment
    path: str
    name: str
    number: int
    lookup: Callable[[str], Any]
    error: str = ""
    is_finished: bool = False
    cache_key: KeyParts = ()
    keys: dict[str, Any] = Factory(dict)
    outlasts_stop: bool = False
    outcome: Outcome | None = None
    is_activation: bool = False
    heartbeat_value: Callable[[], bytes | None] = lambda: None
    start_delay_us: int = 0
    end_delay_us: int = 0

    @property
    def id(self) -> str:
        return f"{self.path}#{self.number}"


class StepObserver(Protocol):
    def attempt_started(self, attempt: MockAttempt) -> str:
        """Record the start of an attempt, and return the failure to inject: a fault, an error type or ""."""

    def took_effect(self, attempt: MockAttempt) -> None: ...
    def attempt_finished(self, attempt: MockAttempt, status: str, error: ErrorRecord | None) -> None: ...
    def cache_hit(self, attempt: MockAttempt, source: str) -> None:
        """Record a cache hit."""


class MockWorker:
    """The mock worker shared by all members."""

    def __init__(
        self,
        simulation: Simulation,
        seed: int,
        usage: Mapping[str, ValueUsage],
        programs: ProgramCache,
        known: KnownSteps,
        world: ServiceModels,
    ) -> None:
        self._simulation, self._seed, self._usage, self._programs = simulation, seed, usage, programs
        self._known = known
        self.effects, self.world = EffectLedger(), world
        self.hold: Callable[[str, Callable[[], None]], bool] = lambda path, deliver: False  # see `Pacer.hold`
        self.timed_out = set[StepKey]()  # the steps with the fault `TIMED_OUT`
        self.running: dict[tuple[str, StepKey, int], MockAttempt] = {}
        self._frozen: dict[AttemptHost, list[partial[None]]] = {}  # calls that wait for the thaw
        self.called = set[str]()  # the steps that ran real code
        self.invented: dict[str, str] = {}  # a description of each invented value, by step and in order
        self.unrunnable: Container[str] = ()  # the steps that are mocked because their real code cannot run
        self.varied = VariedResults()
        self.streams = Streams()
        self.slow_us: Mapping[str, int] = {}  # see `scenarios.slow_latencies_us`
        self._slowed = set[tuple[str, str]]()  # each run has one slow attempt per step name
        self.functions: FlowFunctions | None = None  # if the flow is or contains an async flow
        self.shapes: Mapping[object, StepShape] = {}  # of their steps, by `shape_key`
        self.call: Callable[[MockAttempt], Outcome | None] = lambda attempt: None  # runs a unit test's functions
        self.has_exact_latency = False
        self.cluster: FlowCluster
        self.observer: StepObserver

    def start(self, process: AttemptHost, assignment: Assignment) -> None:
        path, node = self.cluster.labels.path(assignment.run_id, assignment.path), assignment.node
        name, effects = known_name(path, self._simulation.results), self.effects
        self.cluster.attempt_started(assignment.key, assignment.token)
        if self.functions is not None and needs_coroutine(node):
            activation = MockAttempt(process, assignment, path, name, 1, assignment.lookup, is_activation=True)
            if self._activate(activation, self.functions):
                return
        if self.functions is not None and node.name == "check" and not assignment.is_check:
            name = name if name in self._usage else node.name  # a task of that name in a sub-flow
        self.streams.attempt_started(assignment)
        effects.attempt_counts[path] += 1
        effects.names[path], effects.nodes[name] = name, node
        attempt = MockAttempt(process, assignment, path, name, effects.attempt_counts[path], _lookup(assignment))
        self.running[process.id, assignment.key, assignment.token] = attempt
        known = self._known.attempt(assignment, attempt.number)
        if known is None and self._try_cache(attempt):
            return
        if known is None and is_validator(node.name):
            self._validate(attempt)
            return
        self._note_overlaps(attempt)
        self._note_undone(attempt)
        failure = self.observer.attempt_started(attempt)
        if known is not None:
            if known.took_us is not None:
                self.cluster.after(known.took_us, self.finish, attempt, known.outcome)
            return
        if failure == TIMED_OUT:
            self.timed_out.add(assignment.key)
            failure = "timeout"
        if failure.startswith("http.4") and any(effect.key == assignment.idempotency_key for effect in effects.all):
            failure = ""  # the service replays its first response for a known key
        late_error = error_after_effect(failure, node)
        has_effect = bool(late_error) or not failure
        attempt.error = late_error or failure
        mock = self._simulation.mocks.get(name, Mock())
        if (outcome := self.call(attempt)) is not None:
            attempt.outcome, has_effect = outcome, outcome.status == "succeeded"
        if not (has_effect and self.is_real(name, node) and self._call_real(attempt)):
            self._simulate(attempt, mock, has_effect=has_effect)

    def start_delay_us(self, member: str, assignment: Assignment) -> int:
        """Return the time that must pass before the real code of an attempt starts."""
        attempt = self.running.get((member, assignment.key, assignment.token))
        return 0 if attempt is None else attempt.start_delay_us

    def is_real(self, name: str, node: Node) -> bool:
        return self._simulation.is_real(name, node.kind) and name not in self.unrunnable

    def _call_real(self, attempt: MockAttempt) -> bool:
        assignment, base = attempt.assignment, Path(self._simulation.base)
        closure = self.functions.closure(assignment) if self.functions and needs_coroutine(assignment.node) else None
        return attempt.process.call(assignment, base, partial(self._called, attempt), closure)

    def _activate(self, attempt: MockAttempt, functions: FlowFunctions) -> bool:
        """Run the function of an async flow, which has no effects and is never mocked.

        Return False if it has provided the closure of an inline step, which then starts like a task.
        """
        assignment = attempt.assignment
        self.running[attempt.process.id, assignment.key, assignment.token] = attempt
        advance = functions.activate if is_function(assignment.node) else functions.find_closure
        outcome = advance(replace(assignment, lookup=without_secrets(assignment.lookup), secrets={}))
        if outcome is not None:
            self.cluster.after(ACTIVATION_US, self.finish, attempt, outcome)
        return outcome is not None

    def _validate(self, attempt: MockAttempt) -> None:
        """Run a param's validator if any code is real, and otherwise pass the param through. No error is injected."""
        self.observer.attempt_started(attempt)
        is_real = self._simulation.has_real_steps and attempt.name not in self.unrunnable
        base = Path(self._simulation.base)
        if (outcome := self.call(attempt)) is not None:
            self.cluster.after(CACHE_HIT_US, self.finish, attempt, outcome)
        elif not (is_real and attempt.process.call(attempt.assignment, base, partial(self.finish, attempt))):
            (value,) = self.inputs(attempt)["with_"].values()
            self.cluster.after(CACHE_HIT_US, self.finish, attempt, Outcome("succeeded", msgspec.json.encode(value)))

    def _called(self, attempt: MockAttempt, outcome: Outcome) -> None:
        """Handle the end of a real function or command, which took effect if it succeeded."""
        self.called.add(attempt.name)
        if outcome.status == "succeeded":
            self._take_effect(attempt)
            outcome = self._failure(attempt) if attempt.error else outcome
        if attempt.end_delay_us:
            self.cluster.after(attempt.end_delay_us, self.finish, attempt, outcome)
        elif not attempt.is_finished and not self.hold(attempt.path, partial(self.finish, attempt, outcome)):
            self._settle(attempt, outcome)

    def _simulate(self, attempt: MockAttempt, mock: Mock, *, has_effect: bool) -> None:
        node = attempt.assignment.node
        rng = stream(self._seed, "step", attempt.path, attempt.number)
        duration_us = self._latency(mock, attempt, rng, node.timeout_ms)
        effect_us = duration_us * rng.between(300, 950) // 1000
        limit = None if node.timeout_ms is None else node.timeout_ms * 1000
        if limit is not None and (limit < duration_us or attempt.error == "timeout"):
            attempt.error, duration_us = "timeout", limit
        if has_effect and (effect_us < duration_us or attempt.outcome is not None):
            effect_us = effect_us if attempt.outcome is None else 0
            self.cluster.after(attempt.start_delay_us + effect_us, self._take_effect, attempt)
        self.cluster.after(attempt.start_delay_us + duration_us + attempt.end_delay_us, self._finish_mock, attempt)

    def _finish_mock(self, attempt: MockAttempt) -> None:
        if not self.hold(attempt.path, partial(self.finish, attempt)):
            self.finish(attempt)

    def _try_cache(self, attempt: MockAttempt) -> bool:
        """Look the attempt up in the cache, and schedule its completion on a hit."""
        assignment, hits = attempt.assignment, list[CacheHit | None]()
        if assignment.recall is None:
            return False
        with suppress(ExpressionError):  # invalid inputs are reported when it finishes
            attempt.cache_key = cache_key(assignment, attempt.lookup)
            assignment.recall(attempt.cache_key, hits.append)
        if not hits or hits[0] is None:
            return False
        outcome = Outcome("succeeded", hits[0].value, source=hits[0].source, key_digest=hits[0].key_digest)
        self.cluster.after(CACHE_HIT_US, self.finish, attempt, outcome)
        return True

    def _note_undone(self, attempt: MockAttempt) -> None:
        """Pass the key and the result of an undo's step, as the undo reads them, to the models."""
        if attempt.assignment.undoes_key and not attempt.assignment.is_check and self.world.model_of(attempt.name):
            node = attempt.name.removesuffix(".undo").rpartition("/")[2]
            for part in ("key", "out"):
                with suppress(ExpressionError):
                    self.world.add_alias(attempt.assignment.undoes_key, attempt.lookup(f"{node}.{part}"))

    def _note_overlaps(self, attempt: MockAttempt) -> None:
        """Record overlaps with other running attempts, ignoring those on suspended members."""
        if not self._simulation.invariants:
            return
        others = [other for other in self.running.values() if other is not attempt and not other.process.is_paused]
        peaks = self.effects.peaks
        peaks[attempt.name] = max(peaks[attempt.name], 1 + sum(other.name == attempt.name for other in others))
        for question in self._simulation.overlaps:
            if question.step != attempt.name:
                continue
            name = question.variable
            try:
                attempt.keys[name] = None if question.key is None else self._programs[question.key](attempt.lookup)
            except ExpressionError as error:
                raise UsageError(f"the key of `{name}` cannot be evaluated: {error.message}") from None
            self.effects.overlap_keys.setdefault(name, {})[attempt.path] = attempt.keys[name]
            if any(name in other.keys and other.keys[name] == attempt.keys[name] for other in others):
                self.effects.overlaps.add(name)

    def _latency(self, mock: Mock, attempt: MockAttempt, rng: SplitMix, timeout_ms: int | None) -> int:
        """Draw the mocked latency, or else a default that is within the timeout."""
        if self.has_exact_latency and mock.latency_ms is not None:
            return mock.latency_ms * 1000
        if (mocked_us := mocked_latency_us(mock, attempt.assignment.path, rng)) is not None:
            return mocked_us
        duration_us = LATENCY_US if self.has_exact_latency else 1_000 + rng.exponential(LATENCY_US)
        if self.functions is not None:
            duration_us += self.functions.delay_us(attempt.path)
        if attempt.name in self.slow_us and (step := (attempt.assignment.run_id, attempt.name)) not in self._slowed:
            self._slowed.add(step)
            duration_us = max(duration_us, self.slow_us[attempt.name])
        return duration_us if timeout_ms is None else min(duration_us, timeout_ms * 500)

    def _take_effect(self, attempt: MockAttempt) -> None:
        if attempt.is_finished or self._defer(attempt.process, self._take_effect, attempt):
            return
        assignment = attempt.assignment
        if not assignment.is_check:
            if not self._apply_effect(attempt):
                return
            key, undoes, node = assignment.idempotency_key, assignment.undoes_key, assignment.node
            flags = self.shape(attempt.name, node).is_declared, attempt.name in self.called
            self.effects.add(
                SideEffect(assignment.run_id, attempt.name, attempt.path, key, attempt.process.id, undoes, node, *flags)
            )
        self.observer.took_effect(attempt)

    def _apply_effect(self, attempt: MockAttempt) -> bool:
        """Apply the effect. Return False if the inputs are invalid or the model declines it."""
        try:
            if self.world.model_of(attempt.name):
                self.world.handle(self._effect(attempt))
            else:
                self.inputs(attempt)
        except ExpressionError:
            return False  # reported when the attempt finishes
        except Declined as declined:
            attempt.error = attempt.error or declined.type
            return False
        return True

    def _effect(self, attempt: MockAttempt) -> StepEffect:
        assignment, inputs = attempt.assignment, self.inputs(attempt)
        node, sent = assignment.node, [inputs.get(name) for name in SENT[assignment.node.kind]]
        is_declared = self.shape(attempt.name, node).is_declared and node.effect == "idempotent"
        return StepEffect(
            step=attempt.name,
            key=assignment.idempotency_key,
            hands_on_key=node.kind == "http" or is_declared,
            undoes=assignment.undoes_key,
            target=inputs.get("url") or node.action.summary(),
            method=getattr(node.action, "method", ""),
            data=next((payload for payload in sent if payload not in (None, {})), {}),
            inputs=inputs,
        )

    def finish(self, attempt: MockAttempt, outcome: Outcome | None = None) -> None:
        """Finish an attempt, by default with its mocked outcome."""
        if not attempt.is_finished and not self._defer(attempt.process, self.finish, attempt, outcome):
            self._settle(attempt, self._outcome(attempt) if outcome is None else outcome)

    def _outcome(self, attempt: MockAttempt) -> Outcome:
        if attempt.outcome is not None and not attempt.error:
            return attempt.outcome
        try:
            value = self._value(attempt)
        except ExpressionError as error:
            return Outcome("failed", error=ErrorRecord("expression", error.message, error.where or ""))
        if attempt.error:
            return skipped(attempt.assignment, attempt.error) or self._failure(attempt)
        if attempt.assignment.is_check and value is False:
            return false_check(attempt.assignment, took_effect=self._is_in_effect(attempt.assignment.idempotency_key))
        # The attempt has produced a result, which the worker may still reject.
        mock = self._simulation.mocks.get(attempt.name, Mock())
        update = None if mock.state is None else self._programs[mock.state](attempt.lookup)
        if mock.state is None and mock.recorded_state:
            update = recorded_value(mock.recorded_state, attempt.assignment.path)
        if rejection := rejected_update(attempt.assignment, update):
            return rejection
        if mock.returns is not None and (rejection := rejected_result(attempt.assignment, value)):
            return rejection
        state = msgspec.json.encode(update) if update else None
        key = () if update else attempt.cache_key  # a cache hit would skip the state update
        return Outcome("succeeded", msgspec.json.encode(value), state=state, adds=self._added(attempt), cache_key=key)

    def _failure(self, attempt: MockAttempt) -> Outcome:
        """Return the outcome of an injected error, with the exception that an async flow is to catch."""
        outcome, node = failed(attempt.error, path=attempt.assignment.path), attempt.assignment.node
        if outcome.error is None or not attempt.error.startswith("python."):
            return outcome
        if self.functions is not None and is_call(node):
            exception, stored = self.functions.exception(node, attempt.error)
            error = evolve(outcome.error, classes=classes_of(type(exception)))
            outcome = replace(outcome, value=stored, error=error, had_no_effect=rules_out_effect(exception))
            return replace(outcome, is_in_doubt=leaves_in_doubt(node, exception))
        # A DAG can be simulated without its modules. An unknown or ambiguous class then matches only by its name.
        classes = classes_named(attempt.error.removeprefix("python."))
        candidates = set(map(classes_of, classes))
        if len(candidates) == 1 and outcome.error is not None:
            outcome = replace(outcome, error=evolve(outcome.error, classes=candidates.pop()))
        outcome = replace(outcome, had_no_effect=bool(classes) and all(map(_rules_out_effect, classes)))
        return replace(outcome, is_in_doubt=any(_leaves_in_doubt(node, cls) for cls in classes))

    def _settle(self, attempt: MockAttempt, outcome: Outcome) -> None:
        attempt.is_finished = True
        process, assignment = attempt.process, attempt.assignment
        del self.running[process.id, assignment.key, assignment.token]
        if outcome.source:
            self.observer.cache_hit(attempt, outcome.source)
        elif not attempt.is_activation:
            self.observer.attempt_finished(attempt, outcome.status, outcome.error)
        process.run_callback(process.settled, assignment, outcome.with_heartbeat(attempt.heartbeat_value()))

    # Results

    def inputs(self, attempt: MockAttempt) -> dict[str, Any]:
        """Evaluate the action's fields. Raises `ExpressionError`."""
        action = attempt.assignment.node.action
        if needs_coroutine(attempt.assignment.node):  # an inline step has the params of its flow, and no arguments
            return {"with_": {}}
        trees = {name: getattr(action, name) for name in evaluated_fields(type(action))}
        return {
            name: evaluate_input(attempt.assignment, tree, attempt.lookup)
            for name, tree in trees.items()
            if isinstance(tree, tuple)
        }

    def _value(self, attempt: MockAttempt) -> Any:
        """Return the result, after evaluating the inputs to surface the errors that a real worker would hit."""
        self.inputs(attempt)
        if attempt.error and is_call(attempt.assignment.node):
            return None
        name, key = attempt.name, attempt.assignment.idempotency_key
        if attempt.assignment.is_check:
            took_effect = self._is_in_effect(key)
            return self.result(name.rpartition("/")[0], attempt.lookup, key) if took_effect else False
        return self.result(name, attempt.lookup, key, attempt.assignment.node)

    def _is_in_effect(self, key: str) -> bool:
        undos = (effect for effect in self.effects.current() if effect.undoes)
        return any(effect.key == key for effect in (*self.effects.uncompensated(), *undos))

    def _added(self, attempt: MockAttempt) -> bytes | None:
        """Encode the steps that the mock adds dynamically."""
        mock = self._simulation.mocks.get(attempt.name, Mock())
        if mock.next is None or not attempt.assignment.node.expands:
            return None
        requests = self._programs[mock.next](attempt.lookup)
        return (
            encode_next([NextNode(request["node"], request.get("with") or {}) for request in requests])
            if requests
            else None
        )

    def typed_field(self, name: str, field: str) -> ValueUsage | None:
        """Return what is known of a field of a step's result, if its Python type restricts its form."""
        read = self._usage.get(name, ValueUsage()).known().fields.get(field)
        return read if read is not None and read.known().python_name else None

    def shape(self, name: str, node: Node | None) -> StepShape:
        if self.shapes and node is not None and (shape := self.shapes.get(shape_key(node))) is not None:
            return shape
        simulation = self._simulation
        return StepShape(simulation.results.get(name, "any"), self._usage.get(name), name in simulation.declared)

    def result(self, name: str, lookup: Callable[[str], Any], key: str = "", node: Node | None = None) -> Any:
        """Return the mocked result of a step with the idempotency key `key`. `node` defaults to its latest one."""
        mock, node = self._simulation.mocks.get(name), node or self.effects.nodes.get(name)
        if self.functions is not None and node is not None and is_call(node):
            path, mock = key.partition(":")[2], mock or Mock()
            if mock.returns is not None:
                return self.functions.result(node, name, path, self._programs[mock.returns](lookup))
            if mock.recorded:
                return self.functions.result(node, name, path, recorded_value(mock.recorded, path))
            return self._invent(
                name, node, self.functions.result(node, name, path, response=self.world.responses.get(key))
            )
        if mock is not None and mock.returns is not None:
            return self._programs[mock.returns](lookup)
        shape, answer = self.shape(name, node), self.world.responses.get(key)
        example = example_value(shape.type, shape.usage)
        if mock is not None and mock.recorded:
            example = recorded_value(mock.recorded, key.partition(":")[2])
            answer = example if answer is None else answer
        if answer is None:
            return self._invent(name, node, self.varied.get(name, key, example))
        merged = example | answer if isinstance(example, dict) and isinstance(answer, dict) else answer
        return example if problems(shape.type, merged) else merged

    def _invent(self, name: str, node: Node | None, value: Any) -> Any:
        """Note that a step gets a result which the user has not supplied, and return it."""
        if value is not None:
            signal = "" if node is None else getattr(node.action, "signal", "")
            self.invented[name] = describe_signal(signal) if signal else f"the result of `{name}`"
        return value

    # Frozen members

    def freeze(self, process: AttemptHost) -> Callable[[], None]:
        """Suspend the attempts of a member, and whatever would stop them. Return the function that thaws them."""
        self._frozen[process] = []

        def thaw() -> None:
            # The worst case: every overdue effect wins the race against the kill.
            for call in sorted(self._frozen.pop(process, ()), key=lambda call: call.func != self._take_effect):
                call()

        return thaw

    def _defer(self, process: AttemptHost, function: Callable[..., None], *args: Any) -> bool:
        """Postpone a call until the thaw if `process` is frozen. Return whether it is."""
        if process in self._frozen:
            self._frozen[process].append(partial(function, *args))
        return process in self._frozen

    # Cancellation

    def stop(self, process: AttemptHost, key: StepKey, token: int) -> None:
        attempt = self.running.get((process.id, key, token))
        if attempt is not None and not attempt.outlasts_stop:
            delay = stream(self._seed, "stop", attempt.id).exponential(STOP_US)
            self.cluster.after(delay, self._stopped, attempt)

    def _stopped(self, attempt: MockAttempt) -> None:
        if not attempt.is_finished and not self._defer(attempt.process, self._stopped, attempt):
            self._settle(attempt, Outcome("cancelled"))

    def stop_all(self, process: AttemptHost) -> None:
        for attempt in [other for other in self.running.values() if other.process is process]:
            self._stopped(attempt)

    def forget(self, process: AttemptHost) -> None:
        for key, attempt in list(self.running.items()):
            if attempt.process is process:
                attempt.is_finished = True
                del self.running[key]


def _lookup(assignment: Assignment) -> Callable[[str], Any]:
    """Return the attempt's variable lookup, with the flow state as of its start."""
    lookup = without_secrets(assignment.lookup)
    state = lookup("state") if assignment.state else None
    return lambda name: state if name == "state" and assignment.state else lookup(name)


def without_secrets(lookup: Callable[[str], Any]) -> Callable[[str], Any]:
    return lambda name: "secret" if name.startswith("secrets.") else lookup(name)


def failed(error: str, title: str = "", *, path: str = "") -> Outcome:
    """Return the outcome of an attempt that fails with the given error type."""
    if error == "lost":
        return Outcome("lost")
    status: OutcomeStatus = "timed_out" if error in ("timeout", "heartbeat") else "failed"
    return Outcome(status, error=ErrorRecord(error, title or TITLES.get(error, "simulated"), node=path))


def error_message(error: ErrorRecord | None) -> str:
    """Return the message to show in a trace. An injected error has only a placeholder, which is omitted."""
    return "" if error is None or error == failed(error.type, path=error.node).error else error.title


def _rules_out_effect(cls: type[Exception]) -> bool:
    try:
        return rules_out_effect(cls.__new__(cls))
    except TypeError:
        return False


def _leaves_in_doubt(node: Node, cls: type[Exception]) -> bool:
    try:
        return leaves_in_doubt(node, cls.__new__(cls))
    except TypeError:  # Some classes, such as exception groups, have no instance without arguments.
        return False
