"""A search for mock values that give an expression a chosen outcome.

Candidates are evaluated against the plan alone, as if every step succeeded, which is far cheaper than a simulation.
The search edits one value at a time and prefers edits that change an operand of `and` or `or`. Unlike a constraint
solver, it needs no knowledge of operators or functions. It is incomplete, so what it misses is reported as a gap.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Mapping
from functools import cache
from typing import Any, Final

import msgspec
from attrs import frozen

from graft.errors import AbsentValue, ExpressionError
from graft.expressions import Tree, walk
from graft.plan import Node
from graft.plan.actions import FlowAction, ValueAction, WaitAction
from graft.plan.tags import listed_items, view
from graft.sim.flow.mock_inputs import MAX_ITEMS, PARAM_PREFIX, MockInput
from graft.sim.flow.mock_values import example_value
from graft.sim.flow.value_usage import PARAMS
from graft.sim.flow.world import Scenario

MAX_CANDIDATES: Final = 300  # per search
SIZE: Final = "for_each"

Lookup = Callable[[str], Any]
Values = Mapping[str, Any]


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
    """Yield extensions of the replacements in `start` that should reach the goal."""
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
        except (ExpressionError, RecursionError):  # the latter for a very long chain of `value` nodes
            pass
        self._parts = [part for tree in self._evaluated for part in walk(tree)]
        self._fields = {part[2] for part in self._parts if part[0] == "attr"}
        if ("var", PARAMS) in self._parts:
            self._note_params()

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
        except (ExpressionError, RecursionError):
            return None

    def _note_params(self) -> None:
        for name, value in self._root(PARAMS).items():
            if name in self._fields and PARAM_PREFIX + name in self._inputs:
                self.read[PARAM_PREFIX + name] = value
            elif name in self._fields:
                self._fixed.append(value)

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
