"""Discovery of the variants that cover both sides of a flow's conditions, and the boundary sizes of its maps.

Each candidate is confirmed by a fault-free run. That run supplies its fault targets, and may reach further conditions,
which are then steered from there. A generated value may be one that the real step never returns, so a candidate that
breaks the run is reported as a gap rather than as a finding.
"""

from __future__ import annotations

import json
import re
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from functools import cache, partial
from itertools import islice
from typing import Any, Final

import msgspec
from attrs import evolve, frozen

from graft.errors import AbsentValue, ExpressionError, UsageError
from graft.expressions import Tree, walk
from graft.plan import ForEach, Node, Param
from graft.plan.actions import FailAction, FlowAction, ValueAction, WaitAction
from graft.plan.params import limit_problems
from graft.plan.pools import NO_LIMIT
from graft.plan.sim_settings import Mock
from graft.plan.tags import listed_items, view
from graft.plan.types import Type, field_type, head, problems
from graft.sim.flow.coverage import UNTIL, WHEN, FlowCoverage, Gap, conditions_of
from graft.sim.flow.faults import RunProfile
from graft.sim.flow.mock_values import PARAMS, ValueUsage, example_value, expressions_in, param_example
from graft.sim.flow.scenarios import run_starts
from graft.sim.flow.variants import Variant
from graft.sim.flow.world import FlowResult, FlowTrial, Scenario, run_trial

PARAM_PREFIX: Final = f"{PARAMS}."
MAX_ITEMS: Final = 101  # in a generated list
_NUMBER: Final = re.compile(r"-?\d{1,18}(\.\d+)?")
_DATE: Final = re.compile(r"\d{4}-\d\d-\d\d")

MAX_CANDIDATES: Final = 300  # per search
SIZE: Final = "for_each"

Lookup = Callable[[str], Any]
Values = Mapping[str, Any]

SLOW_ERRORS: Final = ("timeout", "heartbeat", "lost_member", "shortage")
"""Errors of a fault-free run that indicate a problem in the flow. Other errors are blamed on the mocked results."""

MAX_RUNS: Final = 100  # fault-free runs per flow
MAX_TRIES: Final = 4  # searches per goal, and runs per search
SMALL_RUN: Final = 12  # injection points; the cost of shorter runs is mostly fixed
MAX_SHOWN: Final = 80  # characters of a value
_IF: Final = "if"  # a conditional expression, whose outcome the engine does not record


# Generated values, and edits that respect their types


@frozen(eq=False)
class MockInput:
    """A generated step result or param. `choices` are the values that its declaration mentions."""

    default: Any
    type: Type
    usage: ValueUsage
    is_allowed: Callable[[Any], bool] = lambda value: True
    choices: tuple[Any, ...] = ()

    def edits(self, value: Any, literals: list[Any], fields: set[str]) -> Iterator[Any]:
        """Yield valid values that differ from `value` in one place, guided by an expression's literals and fields."""
        for edited in _Editor([*literals, *self.choices], fields).edit(value, self.type, self.usage):
            if edited != value and not problems(self.type, edited) and self.is_allowed(edited):
                yield edited


def mock_inputs(scenario: Scenario) -> dict[str, MockInput]:
    """Return the values that the user left to the simulator, by step name or `params.NAME`."""
    simulation, inputs = scenario.simulation, dict[str, MockInput]()
    for name, step in scenario.planned.items():
        action, mock = step.node.action, simulation.mocks.get(name, Mock())
        if name not in scenario.usage or mock.returns is not None or mock.model or mock.recorded:
            continue
        if simulation.is_real(name, step.node.kind) and all(gap.subject != name for gap in scenario.mocked):
            continue
        type_, usage = simulation.results.get(name, "any"), scenario.usage[name]
        if isinstance(action, WaitAction) and not action.signal:
            inputs[name] = _form_input(action.fields, usage)
        elif action.is_task or isinstance(action, WaitAction):
            inputs[name] = MockInput(example_value(type_, usage), type_, usage)
    given = {*simulation.params, *(name for run in simulation.runs for name in run.params)}
    for param in scenario.cluster.graph.plan.root.params:
        if param.is_required and param.name not in given:
            value, usage = scenario.starts[0].params[param.name], scenario.usage[PARAMS].field(param.name)
            is_allowed = partial(_is_within_limits, param)
            inputs[PARAM_PREFIX + param.name] = MockInput(value, param.type, usage, is_allowed, param.values)
    return inputs


def _is_within_limits(param: Param, value: Any) -> bool:
    return not limit_problems(param, value)


def _form_input(fields: tuple[Param, ...], usage: ValueUsage) -> MockInput:
    return MockInput(
        {field.name: _form_value(field, usage.known().fields.get(field.name, ValueUsage())) for field in fields},
        ("record", tuple((field.name, field.type) for field in fields)),
        usage,
        lambda form: all(_is_within_limits(field, form.get(field.name)) for field in fields),
        tuple(value for field in fields for value in field.values),
    )


def _form_value(field: Param, usage: ValueUsage) -> Any:
    if field.default is not None:
        return msgspec.json.decode(field.default)
    return param_example(field, usage if usage.known().python_name else None)


class _Editor:
    """A generator of candidate values. The caller checks them against the type."""

    def __init__(self, literals: list[Any], fields: set[str]) -> None:
        self._literals, self._fields = literals, fields
        self._strings = [literal for literal in literals if isinstance(literal, str)]
        bounds = [literal for literal in literals if type(literal) in (int, float)]
        bounds += [int(float(string)) for string in self._strings if _NUMBER.fullmatch(string)]
        near = [number for bound in bounds for number in (bound, int(bound) + 1, int(bound) - 1)]
        self._numbers = list(dict.fromkeys([*near, 0, 1, *(-number for number in near), 10**6]))
        self._sizes = sorted(size for size in self._numbers if isinstance(size, int) and 0 <= size <= MAX_ITEMS)

    def edit(self, value: Any, type_: Type, usage: ValueUsage | None) -> Iterator[Any]:
        usage = ValueUsage() if usage is None else usage.known()
        if head(type_) in ("optional", "union"):
            for member in type_[1:]:
                yield from (
                    [example_value(member, usage)] if problems(member, value) else self.edit(value, member, usage)
                )
        elif head(type_) == "enum":
            yield from type_[1]
        elif isinstance(value, list):
            yield from self._edit_list(value, type_[1] if head(type_) == "list" else "any", usage)
        elif isinstance(value, dict):
            yield from self._edit_table(value, type_, usage)
        else:
            yield from self._edit_scalar(value, usage)
        if head(type_) == "optional" or None in self._literals:
            yield None

    def _edit_scalar(self, value: Any, usage: ValueUsage) -> list[Any]:
        if isinstance(value, bool):
            return [not value]
        if not isinstance(value, str):
            return self._numbers
        if _DATE.match(value):
            return [*filter(_DATE.match, self._strings), f"2000{value[4:]}", f"2096{value[4:]}"]
        if _NUMBER.fullmatch(value):
            return list(map(str, self._numbers))
        return [] if usage.python_name else [*self._strings, "other", "", *self._literals]

    def _edit_list(self, items: list[Any], item_type: Type, usage: ValueUsage) -> Iterator[list[Any]]:
        if not usage.length:  # otherwise it is unpacked
            for size in self._sizes:
                added = range(len(items) + 1, size + 1)
                yield items[:size] + [example_value(item_type, usage.items, number=number) for number in added]
        for position, item in enumerate(items[: max([1, *usage.positions]) + 1]):
            for edited in self.edit(item, item_type, usage.positions.get(position, usage.items)):
                yield [*items[:position], edited, *items[position + 1 :]]
        if not usage.length:  # copies pass the same filters as the original
            yield from (items[:1] * size for size in self._sizes if size > 1)

    def _edit_table(self, table: dict[str, Any], type_: Type, usage: ValueUsage) -> Iterator[dict[str, Any]]:
        is_table = head(type_) == "table"
        if is_table:
            for size in self._sizes:
                yield {f"key{i}": example_value(type_[1], usage.items, number=i) for i in range(1, size + 1)}
            yield from (table | {key: example_value(type_[1], usage.items)} for key in self._strings)
        for name, value in table.items():
            if is_table or name in self._fields or name in self._strings:
                member = type_[1] if is_table else field_type(type_, name) or "any"
                for edited in self.edit(value, member, usage.fields.get(name, usage.items)):
                    yield table | {name: edited}


# Steering an expression to a chosen outcome


@frozen
class Goal:
    """An outcome for an expression of a step: a number of items if `keyword` is `SIZE`, or else a truth value."""

    step: str
    keyword: str
    tree: Tree
    outcome: int

    def accepts(self, outcome: int | None) -> bool:
        """Return whether an outcome meets the goal. A size that exceeds a limit may also be larger."""
        return outcome == self.outcome or (outcome is not None and 1 < self.outcome < outcome)


def steer(scenario: Scenario, inputs: Mapping[str, MockInput], start: Values, goal: Goal) -> Iterator[Values]:
    """Yield extensions of the replacements in `start` that should reach the goal.

    Candidates are evaluated against the plan alone, as if every step succeeded, which is far cheaper than a simulation.
    The search edits one value at a time and prefers edits that change an operand of `and` or `or`. Unlike a constraint
    solver, it needs no knowledge of operators or functions. It is incomplete, so what it misses is reported as a gap.
    """
    first = Preview(scenario, inputs, start, goal)
    queue, signatures, tried = deque([first]), {first.signature()}, set[str]()
    while queue:
        for values in queue.popleft().neighbors():
            if len(tried) == MAX_CANDIDATES:
                return
            if (text := repr(values)) in tried:
                continue
            tried.add(text)
            preview = Preview(scenario, inputs, values, goal)
            if (preview.outcome or 0) > MAX_ITEMS:
                continue
            if goal.accepts(preview.outcome):
                yield values
            elif (signature := preview.signature()) not in signatures:
                signatures.add(signature)
                queue.appendleft(preview)
            else:
                queue.append(preview)


class Preview:
    """One evaluation of a goal's expression. `outcome` is None if it fails, and `read` holds the inputs it used."""

    def __init__(self, scenario: Scenario, inputs: Mapping[str, MockInput], values: Values, goal: Goal) -> None:
        self._scenario, self._inputs, self._values, self._goal = scenario, inputs, values, goal
        self._evaluated: dict[Tree, Lookup] = {}
        self._fixed: list[Any] = []  # the values that it read but cannot change
        self.read: dict[str, Any] = {}
        self.outcome: int | None = None
        try:
            lookup = self._lookup_at(goal.step, is_item=goal.keyword not in (SIZE, "when"))
            if goal.keyword == SIZE:
                self.outcome = len(self._items(goal.tree, lookup))
            else:
                self.outcome = bool(view(self._evaluate(goal.tree, lookup)))
        except ExpressionError, RecursionError:  # the latter for a very long chain of `value` nodes
            pass
        self._parts = [part for tree in self._evaluated for part in walk(tree)]
        self._fields = {part[2] for part in self._parts if part[0] == "attr"}
        if ("var", PARAMS) in self._parts:
            for name, value in self._root(PARAMS).items():
                if name in self._fields and PARAM_PREFIX + name in self._inputs:
                    self.read[PARAM_PREFIX + name] = value
                elif name in self._fields:
                    self._fixed.append(value)

    def neighbors(self) -> Iterator[Values]:
        """Yield the replacements that are one edit away."""
        # A map may concatenate several lists.
        literals = [self._goal.outcome // lists for lists in (1, 2, 3)] if self._goal.keyword == SIZE else []
        literals += [part[1] for part in self._parts if part[0] == "const"]
        literals += _scalars([*self._fixed, *self.read.values()], self._fields)
        for name, value in self.read.items():
            for edited in self._inputs[name].edits(value, list(dict.fromkeys(literals)), self._fields):
                yield {**self._values, name: edited}

    def signature(self) -> tuple[int | None, ...]:
        """Return the outcome, and the truth value of every logical operand."""
        operands = [
            (operand, lookup)
            for tree, lookup in self._evaluated.items()
            for part in walk(tree)
            if part[0] in ("and", "or")
            for operand in part[1:]
            if not any(inner[0] == "local" for inner in walk(operand))
        ]
        return self.outcome, *(self._truth(operand, lookup) for operand, lookup in operands)

    def _truth(self, tree: Tree, lookup: Lookup) -> bool | None:
        try:
            return bool(view(self._scenario.programs[tree](lookup)))
        except ExpressionError, RecursionError:
            return None

    def _evaluate(self, tree: Tree, lookup: Lookup) -> Any:
        self._evaluated.setdefault(tree, lookup)
        return self._scenario.programs[tree](lookup)

    def _items(self, tree: Tree, lookup: Lookup) -> list[Any] | dict[str, Any]:
        items = view(self._evaluate(tree, lookup), listed_items)
        if not isinstance(items, (list, dict)):
            raise ExpressionError("expected a list or a table")
        return items

    # Scopes

    def _root(self, name: str) -> Any:
        if name != PARAMS:
            raise AbsentValue(f"{name} is known only in a run")
        params = self._scenario.starts[0].params
        return {param: self._values.get(PARAM_PREFIX + param, value) for param, value in params.items()}

    def _lookup_at(self, step: str, *, is_item: bool) -> Lookup:
        """Return the variables of a step, within the first item of each enclosing map."""
        parent, node = step.rpartition("/")[0], self._scenario.planned[step].node
        lookup = self._enter(parent, self._lookup_at(parent, is_item=True)) if parent else self._block("", self._root)
        if not is_item:
            return lookup
        items = [None] if node.for_each is None else self._items(node.for_each.items, lookup)
        return self._item(step, node, next(iter(items.values() if isinstance(items, dict) else items), None), lookup)

    def _block(self, prefix: str, outer: Lookup) -> Lookup:
        @cache
        def lookup(name: str) -> Any:
            node, _, field = name.rpartition(".")
            if prefix + node not in self._scenario.planned or field not in ("out", "status"):
                return outer(name)
            return self._output(prefix + node, lookup) if field == "out" else "succeeded"

        return lookup

    def _item(self, step: str, node: Node, item: Any, outer: Lookup) -> Lookup:
        def lookup(name: str) -> Any:
            if name == f"{node.name}.out":
                return self._result(step, node, lookup)
            if node.for_each is not None and name == node.for_each.name:
                return item
            return 0 if name == "index" else outer(name)

        return lookup

    def _enter(self, step: str, outer: Lookup) -> Lookup:
        """Return the variables inside a group or sub-flow."""
        action = self._scenario.planned[step].node.action
        if not isinstance(action, FlowAction):
            return self._block(f"{step}/", outer)
        params = self._scenario.cluster.graph.plan.blocks[action.block].params
        defaults = {param.name: msgspec.json.decode(param.default) for param in params if param.default is not None}

        def root(name: str) -> Any:
            return defaults | self._evaluate(action.with_, outer) if name == PARAMS else self._root(name)

        return self._block(f"{step}/", root)

    # Results

    def _output(self, step: str, lookup: Lookup) -> Any:
        node = self._scenario.planned[step].node
        if node.for_each is None:
            return self._result(step, node, self._item(step, node, None, lookup))
        items = self._items(node.for_each.items, lookup)
        if isinstance(items, dict):
            return {key: self._result(step, node, self._item(step, node, item, lookup)) for key, item in items.items()}
        return [self._result(step, node, self._item(step, node, item, lookup)) for item in items]

    def _result(self, step: str, node: Node, lookup: Lookup) -> Any:
        if isinstance(node.action, ValueAction):
            return self._evaluate(node.action.value, lookup)
        if (opened := node.action.opens()) is not None:
            block, inner = self._scenario.cluster.graph.plan.blocks[opened], self._enter(step, lookup)
            if block.outputs is not None:
                return self._evaluate(block.outputs, inner)
            return {child.name: inner(f"{child.name}.out") for child in block.nodes}
        value = self._mocked(step, lookup)
        is_approval = isinstance(node.action, WaitAction) and not node.action.signal
        return value | {"approved": True} if is_approval else value

    def _mocked(self, step: str, lookup: Lookup) -> Any:
        if step in self._inputs:
            return self.read.setdefault(step, self._values.get(step, self._inputs[step].default))
        simulation = self._scenario.simulation
        if (mock := simulation.mocks.get(step)) is not None and mock.returns is not None:
            return self._evaluate(mock.returns, lookup)
        example = example_value(simulation.results.get(step, "any"), self._scenario.usage.get(step))
        self._fixed.append(example if mock is None else next(iter(mock.recorded.values()), example))
        return self._fixed[-1]


def _scalars(value: Any, fields: set[str]) -> list[Any]:
    """Return the strings and numbers in a value that an expression with these fields may compare."""
    if isinstance(value, dict):
        value = [item for name, item in value.items() if name in fields]
    if isinstance(value, list):
        return [scalar for item in value[:5] for scalar in _scalars(item, fields)]
    return [value] if isinstance(value, (str, int, float)) else []


# Variants


@frozen
class VariantRun:
    """A variant and its fault targets. A costly one runs only in every `period`-th of its seeds."""

    variant: Variant
    profile: RunProfile
    period: int


class Variants:
    """The variants of a flow, by name in `runs`. The constructor performs the search."""

    def __init__(self, scenario: Scenario, baseline: FlowResult) -> None:
        self._scenario, self._baseline, self._inputs = scenario, baseline, mock_inputs(scenario)
        self.runs: dict[str, VariantRun] = {}
        self._goals = [goal for goal in _goals(scenario) if self._preview({}, goal).read]
        self._reached: list[tuple[Values, FlowCoverage]] = [({}, baseline.coverage)]
        self._failures: dict[Goal, str] = {}
        self._runs_left = MAX_RUNS
        if baseline.status == "succeeded":
            self._search()

    def for_seed(self, seed: int) -> VariantRun | None:
        """Return a seed's variant. Even seeds use the default values, and odd ones take turns."""
        if not self.runs or seed % 2 == 0:
            return None
        cycle, position = divmod(seed // 2, len(self.runs))
        run = list(self.runs.values())[position]
        return None if cycle % run.period else run

    def named(self, names: frozenset[str]) -> VariantRun | None:
        """Return the variant among the names of `--only`. Raises `UsageError` if there are several."""
        chosen = sorted(names & self.runs.keys())
        if len(chosen) > 1:
            raise UsageError(f"--only: {' and '.join(chosen)} are mutually exclusive", hint="a run has one variant")
        return self.runs[chosen[0]] if chosen else None

    def gaps(self, covered: FlowCoverage) -> Iterator[Gap]:
        """Yield the values that broke the run, and the map sizes that were not tested."""
        for goal in self._goals:
            if _is_met(goal, covered):
                continue
            if goal in self._failures:
                hint = "handle this value in the flow, or rule it out with an explicit mock or param"
                yield Gap("map" if goal.keyword == SIZE else "condition", goal.step, self._failures[goal], hint)
            elif goal.keyword == SIZE and goal.step in covered.ran:
                text = f"`{goal.step}` never had {goal.outcome} item{'s' * (goal.outcome != 1)}"
                if goal.outcome > MAX_ITEMS:
                    yield Gap("map", goal.step, f"{text}, which would exceed its limit", "mock a list of that size")
                elif any(_is_met(goal, reached) for _, reached in self._reached) or not self._runs_left:
                    yield Gap("map", goal.step, text, "run more seeds, or mock a list of that size")

    def _preview(self, values: Values, goal: Goal) -> Preview:
        return Preview(self._scenario, self._inputs, values, goal)

    def _search(self) -> None:
        searches = dict.fromkeys(self._goals, 0)
        for values, covered in self._reached:  # grows as variants are found
            for goal in self._goals:
                if searches[goal] < MAX_TRIES and _is_evaluated(goal, covered):
                    searches[goal] += 1
                    self._pursue(goal, values, is_observable=goal.keyword != _IF)
        for goal in self._goals:
            if not searches[goal]:  # only a fault leads there
                self._pursue(goal, {}, is_observable=False)

    def _pursue(self, goal: Goal, start: Values, *, is_observable: bool) -> None:
        """Add a variant that reaches the goal, unless one exists."""
        if not self._runs_left or goal.outcome > MAX_ITEMS or self._is_covered(goal, is_observable=is_observable):
            return
        for values in islice(steer(self._scenario, self._inputs, start, goal), min(MAX_TRIES, self._runs_left)):
            if not self._scenario.probing.allows_probe():
                return
            self._runs_left -= 1
            if self._try(goal, start, values, is_observable=is_observable):
                self._failures.pop(goal, None)
                return

    def _is_covered(self, goal: Goal, *, is_observable: bool) -> bool:
        if is_observable:
            return any(_is_met(goal, covered) for _, covered in self._reached)
        reaching = [values for values, covered in self._reached if _is_evaluated(goal, covered)] or [{}]
        return any(goal.accepts(self._preview(values, goal).outcome) for values in reaching)

    def _try(self, goal: Goal, start: Values, values: Values, *, is_observable: bool) -> bool:
        """Run a candidate without faults, and adopt it if it reaches the goal."""
        first = {name: value for name, value in values.items() if goal.keyword == UNTIL and _is_within(name, goal.step)}
        lasting = start if goal.keyword == UNTIL else values
        text = ", ".join([*self._describe(lasting), *(f"{change} at first" for change in self._describe(first))])
        try:
            variant = self._variant(text, lasting, first)
            result = run_trial(self._scenario, FlowTrial(0, only=frozenset(), variant=variant))
        except (UsageError, ExpressionError) as error:
            self._failures.setdefault(goal, f"with {text}, the flow cannot be simulated: {error.message}")
            return False
        is_deliberate = result.status == "failed" and self._reaches_fail_node(result)
        is_slow = result.status == "timed_out" or result.error.partition(":")[0] in SLOW_ERRORS
        if result.status in ("failed", "timed_out") and not is_deliberate and not (is_slow and goal.keyword == WHEN):
            self._failures.setdefault(goal, f"with {text}, the run fails: {result.error or result.status}")
            return False
        if is_observable and not _is_met(goal, result.coverage):
            return False
        cost = result.course.point_count / max(self._baseline.course.point_count, SMALL_RUN)
        period = max(1, round(3 * (cost - 1)))  # adds about a third to the mean cost of its seeds
        self.runs[variant.name] = VariantRun(evolve(variant, fails=is_deliberate), result.course, period)
        self._reached.append((lasting, result.coverage))
        return True

    def _variant(self, text: str, values: Values, first: Values) -> Variant:
        scenario = self._scenario
        params = {name.removeprefix(PARAM_PREFIX): values[name] for name in values if name.startswith(PARAM_PREFIX)}
        simulation = evolve(scenario.simulation, params={**scenario.simulation.params, **params})
        starts = run_starts(scenario.cluster.graph, simulation, scenario.usage[PARAMS])
        return Variant(f"v{len(self.runs) + 1}", text, values, first, starts)

    def _reaches_fail_node(self, result: FlowResult) -> bool:
        new = result.coverage.ran - self._baseline.coverage.ran
        return any(
            name in new and isinstance(step.node.action, FailAction) for name, step in self._scenario.planned.items()
        )

    def _describe(self, values: Values) -> Iterator[str]:
        for name, value in values.items():
            yield from _changes(
                name if name.startswith(PARAM_PREFIX) else f"{name}.out", self._inputs[name].default, value
            )


def _changes(path: str, before: Any, after: Any) -> Iterator[str]:
    """Describe the parts of a value that changed."""
    if isinstance(before, dict) and isinstance(after, dict) and before.keys() == after.keys():
        for name in before:
            yield from _changes(f"{path}.{name}", before[name], after[name])
    elif isinstance(before, list) and isinstance(after, list) and len(before) == len(after):
        for position, item in enumerate(after):
            yield from _changes(f"{path}[{position}]", before[position], item)
    elif before != after:
        shown = json.dumps(after, ensure_ascii=False)
        if len(shown) > MAX_SHOWN:
            shown = f"a list of length {len(after)}" if isinstance(after, list) else f"{shown[:MAX_SHOWN]}…"
        yield f"{path} = {shown}"


def _is_within(name: str, step: str) -> bool:
    return name == step or name.startswith(f"{step}/")


def _is_evaluated(goal: Goal, covered: FlowCoverage) -> bool:
    if goal.keyword == WHEN:
        return bool(covered.outcomes_of(goal.step, WHEN))
    return goal.step in covered.ran or (goal.keyword == SIZE and (goal.step, 0) in covered.sizes)


def _is_met(goal: Goal, covered: FlowCoverage) -> bool:
    if goal.keyword == SIZE:
        return any(step == goal.step and goal.accepts(size) for step, size in covered.sizes)
    return bool(goal.outcome) in covered.outcomes_of(goal.step, goal.keyword)


def _goals(scenario: Scenario) -> Iterator[Goal]:
    """Yield what the variants should reach: the outcomes of each condition, and the boundary sizes of each map.

    Those sizes are 0, 1 and one above each limit. `until` only needs to be false, since a loop that ends has made it
    true. A test of a local variable is left out, because it cannot be evaluated apart from its expression.
    """
    for name, step in scenario.planned.items():
        if name not in scenario.usage:
            continue  # an undo or a check
        node = step.node
        tests = [part[1] for tree in expressions_in(node.action) for part in walk(tree) if part[0] == _IF]
        choices = [(_IF, test) for test in tests if not any(part[0] == "local" for part in walk(test))]
        for keyword, tree in dict.fromkeys([*conditions_of(node), *choices]):
            outcomes = (False,) if keyword == UNTIL else (True, False)
            yield from (Goal(name, keyword, tree, outcome) for outcome in outcomes)
        if node.for_each is not None:
            sizes = {0, 1, *(limit + 1 for limit in _limits(scenario, name, node.for_each))}
            yield from (Goal(name, SIZE, node.for_each.items, size) for size in sorted(sizes))


def _limits(scenario: Scenario, name: str, for_each: ForEach) -> Iterator[int]:
    """Yield the numbers of items at which a map reaches a limit."""
    yield for_each.max_parallel or 0
    yield 0 if for_each.tolerate_percent else for_each.tolerate
    pools = {pool.name: pool for block in scenario.cluster.graph.plan.blocks for pool in block.resources}
    for node in (step.node for inner, step in scenario.planned.items() if _is_within(inner, name)):
        for pool, units in node.uses:
            if pool in pools:
                yield from (pools[pool].limit // units, pools[pool].count // units)
        if node.concurrency is not None and node.concurrency.limit != NO_LIMIT:
            yield from (node.concurrency.limit, node.concurrency.limit + (node.concurrency.max_queue or 0))
