"""Discovery of the variants that cover both sides of a flow's conditions, and the boundary sizes of its maps.

Each candidate is confirmed by a fault-free run. That run supplies its fault targets, and may reach further conditions,
which are then steered from there. A generated value may be one that the real step never returns, so a candidate that
breaks the run is reported as a gap rather than as a finding.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from itertools import islice
from typing import Any, Final

from attrs import evolve, frozen

from graft.errors import ExpressionError, UsageError
from graft.expressions import walk
from graft.plan import ForEach
from graft.plan.actions import FailAction
from graft.sim.flow.coverage import UNTIL, WHEN, FlowCoverage, Gap, conditions_of
from graft.sim.flow.faults import RunProfile
from graft.sim.flow.mock_inputs import MAX_ITEMS, PARAM_PREFIX, mock_inputs
from graft.sim.flow.scenarios import run_starts
from graft.sim.flow.steering import SIZE, Goal, Preview, Values, steer
from graft.sim.flow.value_usage import PARAMS, expressions_in
from graft.sim.flow.variants import Variant
from graft.sim.flow.world import FlowResult, FlowTrial, Scenario, run_trial

SLOW: Final = ("timeout", "heartbeat", "lost_member", "shortage")
"""Errors of a fault-free run that indicate a problem in the flow. Other errors are blamed on the mocked results."""

MAX_RUNS: Final = 100  # fault-free runs per flow
MAX_TRIES: Final = 4  # searches per goal, and runs per search
SMALL_RUN: Final = 12  # injection points; the cost of shorter runs is mostly fixed
MAX_SHOWN: Final = 80  # characters of a value
_IF: Final = "if"  # a conditional expression, whose outcome the engine does not record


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
        is_slow = result.status == "timed_out" or result.error.partition(":")[0] in SLOW
        if result.status in ("failed", "timed_out") and not is_deliberate and not (is_slow and goal.keyword == WHEN):
            self._failures.setdefault(goal, f"with {text}, the run fails: {result.error or result.status}")
            return False
        if is_observable and not _is_met(goal, result.coverage):
            return False
        cost = result.course.moments / max(self._baseline.course.moments, SMALL_RUN)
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
        if node.concurrency is not None:
            yield from (node.concurrency.limit, node.concurrency.limit + (node.concurrency.max_queue or 0))
