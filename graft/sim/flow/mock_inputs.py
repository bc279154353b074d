"""The generated values that the simulator may vary, and small edits of them that respect their declared types."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, Final

import msgspec
from attrs import frozen

from graft.plan import Param
from graft.plan.actions import WaitAction
from graft.plan.limits import limit_problems
from graft.plan.sim_settings import Mock
from graft.plan.types import Type, field_type, head, problems
from graft.sim.flow.mock_values import example_value, param_example
from graft.sim.flow.value_usage import PARAMS, ValueUsage
from graft.sim.flow.world import Scenario

PARAM_PREFIX: Final = f"{PARAMS}."
MAX_ITEMS: Final = 101  # in a generated list
_NUMBER: Final = re.compile(r"-?\d{1,18}(\.\d+)?")
_DATE: Final = re.compile(r"\d{4}-\d\d-\d\d")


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
        if name not in scenario.usage or mock.returns is not None or mock.model or mock.real or mock.recorded:
            continue
        type_, usage = simulation.results.get(name, "any"), scenario.usage[name]
        if isinstance(action, WaitAction) and not action.signal:
            inputs[name] = _form_input(action.fields, usage)
        elif action.is_task or isinstance(action, WaitAction):
            inputs[name] = MockInput(example_value(type_, usage), type_, usage)
    given = {*simulation.params, *(name for run in simulation.runs for name in run.params)}
    for param in scenario.cluster.graph.plan.root.params:
        if param.default is None and param.name not in given:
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
