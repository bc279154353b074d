"""Evaluation of the expressions that control a run.

These include `when`, `for_each`, `value`, `sleep`, `fail`, `until`, sub-flow params and flow outputs. The results are
logged as `Decided`, so replay does not depend on the evaluator.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from datetime import UTC, datetime
from functools import cache, partial
from hashlib import blake2b
from typing import Any, Final

import msgspec
from attrs import evolve
from msgspec.structs import replace

from graft.engine.commands import Decision
from graft.engine.driver.result_limits import ResultLimits
from graft.engine.driver.state.answers import encode_question, stored_mismatch, timeout_answer
from graft.engine.driver.state.hooks import lookup_of
from graft.engine.driver.state.map_items import encode_items
from graft.engine.driver.state.paths import Paths
from graft.engine.driver.state.reason_formatting import brief_value, reason_of
from graft.engine.driver.state.reassigned_keys import label_items
from graft.engine.driver.state.secret_params import plaintext_secrets, redact_decision, redactor_of
from graft.engine.driver.state.spilled_values import (
    DecisionBlobs,
    LoadingPrograms,
    NeedsThread,
    require_thread,
    spill_decision,
)
from graft.engine.driver.state.undo_inputs import OVERFLOWED, find_moved_item, find_replaced_item
from graft.engine.driver.state.values import Lookup, Values
from graft.engine.effects import Decide
from graft.engine.graph import PlanGraph, is_item, needs_decision
from graft.engine.records import NONE
from graft.engine.replay_rules import CALL_KEY_RULES
from graft.errors import ExpressionError, InvalidParams, StorageError, UsageError
from graft.expressions import Program, ProgramCache, compile_tree, render
from graft.expressions.budget import Strictness
from graft.expressions.dataflow import NO_DATAFLOW, PlanDataflow, StepDataflow
from graft.expressions.result_reads import find_result_reads, is_change_read
from graft.ids import StepKey
from graft.plan import Block, ErrorRecord, ForEach, Node, Plan, Tree
from graft.plan.actions import FailAction, FlowAction, SleepAction, UntilAction, ValueAction, WaitAction
from graft.plan.calls import is_function
from graft.plan.computed_limits import limits_at, parse_limit
from graft.plan.nesting import MAX_JSON_DEPTH, nests_deeper
from graft.plan.params import limit_problems
from graft.plan.parts import Selection
from graft.plan.pools import Concurrency, key_text, parse_rate, render_rate
from graft.plan.python_types import ValuePath
from graft.plan.quantities import MAX_DURATION_MS
from graft.plan.queueing import MAX_PRIORITY
from graft.plan.spilled import INLINE_BYTES, MAX_ENTRY_BYTES, decode_stored, spill_fields, with_json_forms
from graft.plan.tags import displayed, escape_input, exported, for_validation, listed_items, plain, view
from graft.plan.types import convert, kind, parse_timestamp, problems
from graft.statuses import NO_ANSWER, WHEN_FALSE
from graft.utilities.caches import LruCache
from graft.worker.secrets import SECRET_HINT
from graft.worker.spilled_inputs import InputLoader

CACHED_PLANS: Final = 64
MAX_INITIAL: Final = 100  # steps evaluated before a run starts
MAX_INITIAL_BYTES: Final = 64 << 10  # total size of their results
MAX_TIMESTAMP_MS: Final = 253_402_128_000_000  # 9999-12-30, which is representable in every time zone

_encode = msgspec.json.Encoder().encode


def item_keys(
    items: list[Any] | dict[str, Any],
    name: str,
    program: Program,
    lookup: Callable[[str], Any],
    strictness: Strictness,
) -> list[str]:
    """Evaluate `program` with each item bound to `name`. Raises ExpressionError for an invalid or duplicate key."""
    indexes: dict[str, int | str] = {}
    outside = cache(lookup)  # the same for every item

    def variable(own: dict[str, Any], name: str) -> Any:
        return own[name] if name in own else outside(name)

    for index, item in items.items() if isinstance(items, dict) else enumerate(items):
        own = {name: item, "index": index}
        key = plain(program(partial(variable, own), strictness=strictness))
        text = str(key) if isinstance(key, (str, int)) and not isinstance(key, bool) else ""
        if not text:
            raise ExpressionError(
                f"`each_key` returned {brief_value(key)} for item {index}: expected a non-empty string or an integer"
            )
        if text in indexes:
            raise ExpressionError(f"`each_key` returned {brief_value(text)} for two items: {indexes[text]} and {index}")
        indexes[text] = index
    return list(indexes)


class InvalidValue(Exception):
    """An expression produced an unusable value."""

    def __init__(self, error: ErrorRecord) -> None:
        super().__init__(error.title)
        self.error = error


class NotKnownYet(Exception):
    """An expression reads a value that does not exist before the run starts."""


class StartLookup(Lookup):
    """The variables available before a run starts: only its params."""

    __slots__ = ("_graph", "_id", "_params_json")

    def __init__(self, values: Values, graph: PlanGraph, run_id: str, params: bytes) -> None:
        super().__init__(values, 0, 0)
        self._graph, self._id, self._params_json = graph, run_id, params

    def __call__(self, name: str) -> Any:
        if name != "params":
            raise NotKnownYet(name)
        return escape_input(decode_stored(self._params_json))

    def select(self, name: str, selection: Selection) -> Any:
        return self(name)

    def reused_items(self, ordinal: int) -> dict[str, Any]:
        raise NotKnownYet(ordinal)

    def block(self, index: int) -> Block:
        return self._graph.blocks[index].block

    def secrets(self) -> frozenset[str]:
        return frozenset()

    @property
    def run_id(self) -> str:
        return self._id


class Decider:
    """An evaluator of `Decide` effects, with caches of compiled expressions.

    Without `blobs`, a decision that reads or writes a spilled value raises NeedsThread.
    """

    def __init__(self, values: Values, paths: Paths, limits: ResultLimits, blobs: DecisionBlobs | None = None) -> None:
        self._values, self._paths = values, paths
        self._limits, self._blobs = limits, blobs
        self._programs = LruCache[str, tuple[PlanGraph, ProgramCache]](CACHED_PLANS)
        self._dataflows = LruCache[str, PlanDataflow](CACHED_PLANS)
        self._reads = LruCache[str, tuple[PlanGraph, dict[int, tuple[ValuePath, ...]]]](CACHED_PLANS)

    def programs(self, graph: PlanGraph) -> ProgramCache:
        """Return a plan's compiled expressions. They are keyed by identity, so equal plans cannot share them."""
        cached = self._programs.get(graph.hash)
        if cached is None or cached[0] is not graph:
            cached = self._programs.put(graph.hash, (graph, ProgramCache()))
        return cached[1]

    def dataflow(self, graph: PlanGraph, node: Node, key: StepKey) -> StepDataflow:
        """Return how the plan uses the result of a step. Like `programs`, this belongs to one plan object."""
        dataflow = self._plan_dataflow(graph).of(node.action) if node.kind == "python" else NO_DATAFLOW
        paths = self._read_paths(graph, node)
        if is_function(node):
            paths = ((),) if self._has_calling_flow(key) else ()
        return replace(dataflow, read_paths=paths).with_refusals(self._values.strictness(key))

    def _has_calling_flow(self, key: StepKey) -> bool:
        """Return whether another flow gets the result of the flow whose scope a key is in."""
        run, scope, _ = key
        return scope != 0 or bool(self._values.run(run).starter)

    def _plan_dataflow(self, graph: PlanGraph) -> PlanDataflow:
        cached = self._dataflows.get(graph.hash)
        if cached is None or cached.plan is not graph.plan:
            cached = self._dataflows.put(graph.hash, PlanDataflow(graph.plan))
        return cached

    def _read_paths(self, graph: PlanGraph, node: Node) -> tuple[ValuePath, ...]:
        cached = self._reads.get(graph.hash)
        if cached is None or cached[0] is not graph:
            cached = self._reads.put(graph.hash, (graph, find_result_reads(graph.plan)))
        return cached[1].get(id(node.action), ())

    def decide(self, effect: Decide, block: Block, node: Node | None) -> Decision:
        """Evaluate a step's expressions or, for ordinal NONE, a loop's `until` or (without `node`) a flow's outputs."""
        lookup = lookup_of(self._values, self._paths, effect.key)
        run, scope, ordinal = effect.key
        iterations = self._values.scope(run, scope).created  # read first: in a thread, the loop may advance meanwhile
        hidden = lookup.secrets()
        graph = self._values.plan_of(self._values.scope(run, scope), ordinal)
        programs = self._loading_programs(graph, self._values.strictness(effect.key), redacts=bool(hidden))
        try:
            decision = self._decide(effect, lookup, block, node, programs)
            if hidden:
                redacted = redact_decision(decision, hidden)
                if redacted.data != decision.data and programs.strictness:
                    self._check_redaction(effect, graph, node, decision, redacted)
                decision = redacted
            decision = self._spill(decision)
        except (ExpressionError, InvalidValue) as error:
            decision = self._failure(effect, error, hidden)
        except StorageError as error:
            if self._blobs is None:  # the state itself is damaged
                raise
            problem = ExpressionError(f"a large value cannot be read or stored: {error.message}", hint=error.hint)
            decision = self._failure(effect, problem, hidden)
        return replace(decision, number=iterations) if node is not None and ordinal == NONE else decision

    def _check_redaction(
        self, effect: Decide, graph: PlanGraph, node: Node | None, original: Decision, redacted: Decision
    ) -> None:
        """Raise InvalidValue if something would read the mask in place of a value."""
        if original.kind == "outputs" and self._has_calling_flow(effect.key):
            raise _contains_secret("an output")
        if original.kind == "items":
            raise _contains_secret("`for_each`")
        paths = self._read_paths(graph, node) if node is not None and original.kind == "value" else ()
        if original.data and redacted.data and is_change_read(original.data, redacted.data, paths):
            raise _contains_secret("the result")

    def _loading_programs(self, graph: PlanGraph, strictness: Strictness, *, redacts: bool) -> LoadingPrograms:
        return LoadingPrograms(
            self.programs(graph), self._blobs, may_spill=self._limits.may_spill, redacts=redacts, strictness=strictness
        )

    def _decide(
        self, effect: Decide, lookup: Lookup, block: Block, node: Node | None, programs: LoadingPrograms
    ) -> Decision:
        _, scope_no, ordinal = effect.key
        if node is None:
            assert block.outputs is not None
            if not self._has_calling_flow(effect.key):
                # These outputs only report on the run. Failing for a null would undo steps that have all succeeded.
                programs = programs.allowing_null()
            outputs = self._encode_checked(programs.forward(block.outputs, lookup), "outputs")
            return Decision(scope_no, NONE, "outputs", data=outputs)
        if ordinal == NONE:
            return self._until(effect, node, lookup, programs)
        return self._decide_step(effect, node, lookup, programs)

    def _spill(self, decision: Decision) -> Decision:
        if not self._limits.may_spill:
            return decision
        decision = spill_decision(decision, self._blobs)
        if len(decision.data or b"") > MAX_ENTRY_BYTES:
            title = f"the item names, secrets and file references of this step exceed {MAX_ENTRY_BYTES} bytes"
            hint = "a map can have about 300,000 items, or fewer with keys; process them in batches"
            raise InvalidValue(ErrorRecord("too_large", title, hint))
        return decision

    def _failure(self, effect: Decide, error: ExpressionError | InvalidValue, hidden: frozenset[str]) -> Decision:
        if isinstance(error, InvalidValue):
            record = error.error
        else:
            record = ErrorRecord("expression", error.message, error.hint or error.where or "")
        record = evolve(record, node=self._paths.path(*effect.key))
        decision = Decision(effect.key[1], effect.key[2], "fail", reason=reason_of(record), error=record)
        return redact_decision(decision, hidden) if hidden else decision

    def decide_initial(
        self, graph: PlanGraph, run_id: str, params: bytes, *, may_take_keys: bool = False
    ) -> tuple[Decision, ...]:
        """Evaluate the initial decisions that depend only on params, which saves a log entry.

        All other decisions, and those that fail, are left to the leader, which knows how strict the run is. So are
        those of steps with a concurrency key, while they could overtake others (`Decisions.may_take_keys`).
        """
        block = graph.blocks[0]
        undecided = [ordinal for ordinal in block.sources if needs_decision(block.nodes[ordinal], 0)]
        if not undecided or len(undecided) > MAX_INITIAL or any(param.secret for param in block.block.params):
            return ()
        lookup = StartLookup(self._values, graph, run_id, params)
        decisions: list[Decision] = []
        for ordinal in undecided:
            node = block.nodes[ordinal]
            if node.concurrency is not None and not may_take_keys:
                continue
            programs = self._loading_programs(graph, Strictness.STRICT, redacts=False)
            with suppress(NotKnownYet, NeedsThread, ExpressionError, InvalidValue):
                decisions.append(self._decide_step(Decide((0, 0, ordinal), 1), node, lookup, programs))
        return tuple(decisions) if sum(len(decision.data or b"") for decision in decisions) <= MAX_INITIAL_BYTES else ()

    def _decide_step(self, effect: Decide, node: Node, lookup: Lookup, programs: LoadingPrograms) -> Decision:
        decision = self._decide_node(effect, node, lookup, programs)
        is_new_wait = decision.kind == "wait" and not decision.number
        if node.computed_limits and (is_new_wait or decision.kind in ("go", "params", "items")):
            trees = limits_at(node, effect.level)
            limits = tuple((key, _evaluate_limit(key, tree, lookup, programs)) for key, tree in trees)
            decision = replace(decision, limits=limits)
        proceeds = decision.kind in ("go", "params") and is_item(node, effect.level)
        return with_scheduling(decision, node, lookup, programs) if proceeds else decision

    def _decide_node(self, effect: Decide, node: Node, lookup: Lookup, programs: LoadingPrograms) -> Decision:
        _, scope, ordinal = effect.key
        if isinstance(node.action, WaitAction) and self._has_timed_out(effect):
            assert node.action.default is not None, f"{node.name} has no `on_timeout` value"
            return self._timeout_result(effect, node, node.action, programs[node.action.default](lookup))
        if isinstance(node.action, WaitAction) and (verdict := self._check_signal(effect, node)) is not None:
            return verdict
        if effect.level == 0 and node.when is not None and not programs.holds(node.when, lookup):
            return Decision(scope, ordinal, "skip", reason=f"{WHEN_FALSE}{render(node.when)}"[:200])
        if node.layer(effect.level) == "loop":
            return Decision(scope, ordinal, "go")
        if effect.level == 0 and node.for_each is not None:
            return self._items(effect, node.for_each, lookup, programs)
        match node.action:
            case ValueAction(value):
                result = programs.forward(value, lookup) if node.returns in (None, "any") else programs[value](lookup)
                return Decision(scope, ordinal, "value", data=self._encode_checked(result, "value", node))
            case SleepAction(duration):
                return Decision(scope, ordinal, "sleep", number=_milliseconds(exported(programs[duration](lookup))))
            case UntilAction(timestamp):
                return Decision(scope, ordinal, "until", number=_epoch_ms(exported(programs[timestamp](lookup))))
            case WaitAction() as wait:
                question = "" if wait.ask is None else _text(programs.allowing_null()[wait.ask](lookup))
                data, line = encode_question(question)
                return Decision(scope, ordinal, "wait", data=data, reason=line)
            case FailAction(message, error_type):
                title = _text(programs.allowing_null()[message](lookup))
                raise InvalidValue(ErrorRecord(error_type, title[:INLINE_BYTES]))
            case FlowAction(block, with_):
                flow = lookup.block(block)
                params = self._params(flow, programs.forward(with_, lookup), programs)
                data = self._encode_params(lookup, flow, params, programs.strictness)
                flow_key = None
                if flow.concurrency is not None and self._acquires_flow_key(effect, lookup):
                    flow_key = _key_of_call(flow, params, lookup, programs)
                return Decision(scope, ordinal, "params", data=data, flow_key=flow_key)
        return Decision(scope, ordinal, "go")

    def _acquires_flow_key(self, effect: Decide, lookup: Lookup) -> bool:
        """Return whether a step is a call from an async flow, and every member would make it wait for a key."""
        if isinstance(lookup, StartLookup) or self._values.rules < CALL_KEY_RULES:
            return False
        run, scope, ordinal = effect.key
        return self._values.scope(run, scope).is_call(ordinal)

    def _has_timed_out(self, effect: Decide) -> bool:
        """Return whether the step's wait has timed out."""
        step = self._values.step(*effect.key)
        return step is not None and step.reason == NO_ANSWER

    def _check_signal(self, effect: Decide, node: Node) -> Decision | None:
        """Check the type of the signal that a wait has taken, or return None if it has taken none."""
        step = self._values.step(*effect.key)
        if step is None or not step.answer:
            return None
        mismatch = stored_mismatch(node, self._values.answer(step.run, step.answer))
        error = ErrorRecord("output_schema", mismatch) if mismatch else None
        return Decision(step.scope, step.ordinal, "wait", number=step.answer, error=error)

    def _timeout_result(self, effect: Decide, node: Node, wait: WaitAction, value: Any) -> Decision:
        """Build the result of an expired wait from its `on_timeout` value."""
        if wait.what == "approval":
            try:
                value = escape_input(timeout_answer(wait, exported(value), self._values.clock))
            except InvalidParams as error:
                raise InvalidValue(ErrorRecord("output_schema", error.message)) from None
        return Decision(effect.key[1], effect.key[2], "value", data=self._encode_checked(value, "on_timeout", node))

    def _encode_params(self, lookup: Lookup, block: Block, params: dict[str, Any], strictness: Strictness) -> bytes:
        """Encode sub-flow params for storage: encrypt the secret ones and keep the caller's secrets from the rest."""
        secret = {param.name for param in block.params if param.secret}
        if hidden := lookup.secrets():
            redactor = redactor_of(hidden)
            redacted = {name: value if name in secret else redactor.value(value) for name, value in params.items()}
            altered = [name for name in params if redacted[name] != params[name]]
            if altered and strictness:
                raise _contains_secret(f"the param `{altered[0]}` of `{block.name}`", "declare that param as secret")
            params = redacted
        try:
            params = self._values.encrypt_params(lookup.run_id, block, params)
        except UsageError as error:
            raise InvalidValue(ErrorRecord("expression", error.message, error.hint or "")) from None
        data = _check_depth(_encode(params), "`with`")
        if len(data) <= INLINE_BYTES or not self._limits.may_spill:
            return data
        return _encode(spill_fields(params, INLINE_BYTES, require_thread(self._blobs).write, secret))

    def _until(self, effect: Decide, node: Node, lookup: Lookup, programs: LoadingPrograms) -> Decision:
        """Decide whether a loop is done. Attach an error if it is not, and has no iterations left."""
        run, no, _ = effect.key
        assert node.repeat is not None, "only loops conclude with a node"
        if programs.holds(node.repeat.until, lookup):
            return Decision(no, NONE, "done")
        scope = self._values.scope(run, no)
        if scope.created < scope.total:
            return Decision(no, NONE, "again")
        last = brief_value(self._values.out(run, no, scope.created - 1))
        iterations = f"{scope.created} iteration{'s' * (scope.created != 1)}"
        title = f"`until` was still false after {iterations}; the last result was {last}"
        error = ErrorRecord("failed", title, f"until: {render(node.repeat.until)}", self._paths.path(*effect.key))
        return Decision(no, NONE, "again", reason=reason_of(error), error=error)

    def _items(self, effect: Decide, for_each: ForEach, lookup: Lookup, programs: LoadingPrograms) -> Decision:
        _, scope, ordinal = effect.key
        items = view(programs.open(programs.forward(for_each.items, lookup)), listed_items)
        if not isinstance(items, (list, dict)):
            raise InvalidValue(ErrorRecord("expression", f"for_each: expected a list or a table, got {kind(items)}"))
        keys, reusable = None, {}
        if for_each.each_key is not None:
            program = programs.compiled[for_each.each_key]  # its inputs are loaded once, not for each item
            loaded = programs.load(items) if for_each.name in program.variables else items
            keys = item_keys(
                loaded, for_each.name, program, lambda name: programs.load(lookup(name)), programs.strictness
            )
            if (hidden := lookup.secrets()) and any(redactor_of(hidden).text(key) != key for key in keys):
                raise InvalidValue(
                    ErrorRecord("expression", "`each_key` must not contain a secret, because keys appear in paths")
                )
            reusable = lookup.reused_items(ordinal) if scope == 0 and effect.generation <= 1 else {}  # not on a rerun
        data, count = encode_items(items, keys)
        self._check_limits(data, "for_each")
        notice = ""
        if effect.generation > 1:
            self._check_rerun(effect, data)
            data, notice, question = label_items(self._values, effect.key, data, programs.load)
            if question:
                return Decision(scope, ordinal, "choose_keys", reason=question)
        reused = tuple((i, _encode(reusable[key])) for i, key in enumerate(keys or ()) if key in reusable)
        return Decision(scope, ordinal, "items", data=data, number=count, reason=notice, reused=reused)

    def _check_rerun(self, effect: Decide, items: bytes) -> None:
        """Reject new map items that would repeat a `once` effect, or hide an effect from its undo."""
        hint = "Keep such items in place, and add new ones at the end."
        if moved := find_moved_item(self._values, effect.key, items):
            title = f"{moved} may run only once and has run, but `for_each` now has it at another position"
            raise InvalidValue(ErrorRecord("expression", title, hint))
        is_overflowed = self._values.undo_inputs(effect.key[0]) == OVERFLOWED
        if is_overflowed and (replaced := find_replaced_item(self._values, effect.key, items)):
            title = f"`for_each` cannot replace {replaced}: the inputs needed to undo it were too large to save"
            raise InvalidValue(ErrorRecord("too_large", title, hint))

    def _encode_checked(self, value: Any, label: str, node: Node | None = None) -> bytes:
        if node is not None and node.returns is not None and (errors := problems(node.returns, for_validation(value))):
            raise InvalidValue(ErrorRecord("output_schema", f"the {label} does not match `returns`", "; ".join(errors)))
        data = _encode(value)
        self._check_limits(data, label)
        return data

    def _check_limits(self, data: bytes, label: str) -> None:
        if len(data) > (limit := self._limits.max_bytes):
            raise InvalidValue(ErrorRecord("too_large", f"{label} has {len(data)} bytes; the limit is {limit}"))
        if len(data) > INLINE_BYTES and self._limits.may_spill:
            require_thread(self._blobs)
        _check_depth(data, label)

    def _params(self, block: Block, arguments: dict[str, Any], programs: LoadingPrograms) -> dict[str, Any]:
        """Validate a sub-flow's `with` values and fill in defaults."""
        params: dict[str, Any] = {}
        errors: list[str] = []
        for param in block.params:
            if param.name in arguments:
                value = arguments[param.name]
                if param.type != "any" or param.secret or param.values:
                    value = programs.load(value)
                type_errors = problems(param.type, for_validation(value), param.name)
                limited = for_validation(value, finite=False)
                errors += type_errors or [f"`{param.name}`: {problem}" for problem in limit_problems(param, limited)]
                params[param.name] = value if param.secret else arguments[param.name]
            elif param.default is not None:
                params[param.name] = convert(param.type, msgspec.json.decode(param.default))
            else:
                errors.append(f"`{param.name}` is missing")
        if errors:
            raise InvalidValue(ErrorRecord("expression", f"invalid params for flow `{block.name}`", "; ".join(errors)))
        return params


def _contains_secret(subject: str, hint: str = SECRET_HINT) -> InvalidValue:
    return InvalidValue(ErrorRecord("output_schema", f"{subject} contains a secret, which cannot be stored", hint))


def _check_depth(data: bytes, label: str) -> bytes:
    """Reject JSON that is too deep for every member to decode. A loop can deepen a value on each iteration."""
    if nests_deeper(data, MAX_JSON_DEPTH):
        raise InvalidValue(ErrorRecord("output_schema", f"the {label} nests deeper than {MAX_JSON_DEPTH} levels"))
    return data


def _text(value: Any) -> str:
    """Return a string unchanged and any other value as JSON."""
    value = displayed(value)
    return value if isinstance(value, str) else _encode(value).decode()


def with_scheduling(decision: Decision, node: Node, lookup: Lookup, programs: LoadingPrograms) -> Decision:
    """Add the step's priority and concurrency key to a decision."""
    priority, key = 0, ""
    if node.priority is not None:
        priority = exported(programs[node.priority](lookup))
        if type(priority) is not int or not -MAX_PRIORITY <= priority <= MAX_PRIORITY:
            expected = f"an integer from -{MAX_PRIORITY} to {MAX_PRIORITY}"
            raise InvalidValue(ErrorRecord("expression", f"priority: expected {expected}, got {brief_value(priority)}"))
    if node.concurrency is not None and node.concurrency.key is not None:
        key = redact_key(programs[node.concurrency.key](lookup), lookup.secrets())
    if node.concurrency is not None:
        key = with_rate(key, node.concurrency, lambda tree: programs[tree](lookup))
    return replace(decision, priority=priority, key=key) if priority or key else decision


def with_rate(key: str, policy: Concurrency, evaluate: Callable[[Tree], Any]) -> str:
    """Add the computed rate, if any, to an evaluated key (`Concurrency.split_key`). Raises ExpressionError."""
    if policy.computed_rate is None:
        return key
    value = exported(evaluate(policy.computed_rate))
    try:
        return f"{render_rate(*parse_rate(value if isinstance(value, str) else ''))} {key}"
    except ValueError as error:
        raise ExpressionError(f"`concurrency.rate` is {error}", hint=f"it evaluates to {brief_value(value)}") from None


def _evaluate_limit(key: str, tree: Tree, lookup: Lookup, programs: LoadingPrograms) -> int:
    """Return a computed limit: a count, or a duration in milliseconds."""
    try:
        value = exported(programs[tree](lookup))
    except ExpressionError as error:
        raise InvalidValue(ErrorRecord("expression", f"{key}: {error.message}", error.hint or "")) from None
    try:
        return parse_limit(key, value)
    except ValueError as error:
        raise InvalidValue(ErrorRecord("expression", f"{key}: {error}, got {brief_value(value)}")) from None


def redact_key(value: Any, hidden: frozenset[str]) -> str:
    """Return a concurrency key that is safe to display: a digest if it contains a secret param."""
    value = exported(value)
    text, whole = key_text(value), str(value)
    is_secret = any(secret and secret in whole for secret in hidden) or redactor_of(hidden).value(value) != value
    return blake2b(text.encode(), digest_size=16).hexdigest() if is_secret else text


def concurrency_key(
    plan: Plan, run_id: str, params: Mapping[str, Any], started: int, strictness: Strictness = Strictness.STRICT
) -> str:
    """Evaluate the flow's `concurrency.key` for a run that starts at `started` (Unix ms). Raises ExpressionError."""
    concurrency = plan.root.concurrency
    if concurrency is None or (concurrency.key is None and concurrency.computed_rate is None):
        return ""
    started_at = datetime.fromtimestamp(started / 1000, UTC).isoformat(timespec="milliseconds")
    names = {
        "params": escape_input(with_json_forms(params)),
        "run": {"id": run_id, "name": plan.name, "started_at": started_at},
    }

    def evaluate(tree: Tree) -> Any:
        return InputLoader(_reject_large_param).evaluate(compile_tree(tree), names.__getitem__, strictness=strictness)

    hidden = plaintext_secrets(plan.root.params, params)
    key = "" if concurrency.key is None else redact_key(evaluate(concurrency.key), hidden)
    return with_rate(key, concurrency, evaluate)


def _key_of_call(flow: Block, params: Mapping[str, Any], lookup: Lookup, programs: LoadingPrograms) -> str:
    """Evaluate a flow's `concurrency.key` for a call, with the same result as for a run that has these params."""
    assert flow.concurrency is not None, f"{flow.name} has no `concurrency`"
    if flow.concurrency.key is None and flow.concurrency.computed_rate is None:
        return ""
    # A run's key is computed from the JSON that was submitted, whereas a call has exact values.
    submitted = dict(params)
    for param in flow.params:
        if param.type != "any" or param.secret:
            with suppress(ExpressionError, ValueError):  # It has no JSON form, which matters only if the key reads it.
                submitted[param.name] = escape_input(convert(param.type, exported(programs.load(params[param.name]))))
    names = {"params": submitted, "run": {**lookup("run"), "name": flow.name}}
    value = "" if flow.concurrency.key is None else programs[flow.concurrency.key](names.__getitem__)
    key = redact_key(value, plaintext_secrets(flow.params, submitted))
    if key == key_text(exported(value)) and redactor_of(lookup.secrets()).text(key) != key:
        # A digest would differ from the key of a run with the same params.
        title = f"the `concurrency` key of `{flow.name}` would reveal a secret of its caller"
        raise InvalidValue(ErrorRecord("expression", title, "declare the param that it reads as secret"))
    return with_rate(key, flow.concurrency, lambda tree: programs[tree](names.__getitem__))


def _reject_large_param(sha256: str, size: int) -> bytes:
    raise ExpressionError("`concurrency.key` cannot read a large param", hint="pass the key as a separate param")


def _epoch_ms(value: Any) -> int:
    """Convert a timestamp with a time zone to Unix ms."""
    timestamp = parse_timestamp("datetime", value) if isinstance(value, str) else None
    if not isinstance(timestamp, datetime) or timestamp.tzinfo is None:
        title = f"until: expected a timestamp with a time zone, such as 2026-03-01T12:00:00Z, got {brief_value(value)}"
        raise InvalidValue(ErrorRecord("expression", title))
    return min(round(timestamp.timestamp() * 1000), MAX_TIMESTAMP_MS)


def _milliseconds(value: Any) -> int:
    """Convert a number of milliseconds, or a string such as "15m", to milliseconds."""
    try:
        if type(value) is int:
            millis = value
        elif isinstance(value, float):
            millis = int(convert("float", value))
        else:
            millis = round(convert("duration", value) * 1000)
    except (ValueError, TypeError) as error:
        raise InvalidValue(
            ErrorRecord("expression", f"sleep: expected a duration, got {brief_value(value)}")
        ) from error
    if millis > MAX_DURATION_MS:
        raise InvalidValue(ErrorRecord("expression", f"sleep: expected at most a century, got {brief_value(value)}"))
    return max(0, millis)
