"""Default results for mocked steps, derived from their declared types and from the expressions that read them.

For example, `when = "check.out.risk > 0.8"` yields a risk of 1.8, and `for_each = "fetch.out.items"` yields a list. The
flow therefore takes its main path by default.
"""

from __future__ import annotations

import re
from typing import Any, Final

from graft.plan import Param
from graft.plan.types import Type, field_type, head, is_number, problems
from graft.sim.flow.value_usage import DATES, STRING_FORMS, ValueUsage

SCALARS: Final[dict[str, Any]] = {
    "string": "text",
    "int": 1,
    "float": 1.0,
    "bool": True,
    **DATES,
    "duration": 1.0,
    "bytes": 1,
    "record": {},
    "none": None,
    "any": "text",
}


MAX_LEVELS: Final = 12
"""The nesting limit, needed because a value's usage can be cyclic."""


def example_value(type_: Type, read: ValueUsage | None = None, *, number: int = 1, level: int = 0) -> Any:
    """Return a value of `type_` that satisfies its readers if possible. `number` makes list items distinct."""
    read = ValueUsage() if read is None or level == MAX_LEVELS else read.known()

    def part(type_: Type, read: ValueUsage | None, number: int = number) -> Any:
        return example_value(type_, read, number=number, level=level + 1)

    if read.python_name and not problems(type_, typed := _typed_example(read, number)):
        return typed
    if read.preferred is not None and not problems(type_, read.preferred):
        return read.preferred
    match head(type_):
        case "optional":
            return part(type_[1], read)
        case "union":
            return part(next((variant for variant in type_[1:] if _can_be_read(variant, read)), "any"), read)
        case "list":
            return [part(type_[1], usage, i) for i, usage in enumerate(_item_usages(read), 1)]
        case "table":
            return {name: part(type_[1], _item_usages(read)[0], i) for i, name in enumerate("ab", 1)}
        case "enum":
            return type_[1][0]
        case "record" if not isinstance(type_, str):
            return {name: part(member_type, read.fields.get(name)) for name, member_type in type_[1]}
        case "any" | "record" if read.fields:
            return {name: part("any", usage) for name, usage in read.fields.items()}
        case "any" if read.items or read.positions:
            return [part("any", usage, i) for i, usage in enumerate(_item_usages(read), 1)]
        case "any" if read.is_number:
            return number
        case "string" | "any" if number > 1:
            return f"text {number}"
        case "int":
            return number
    return SCALARS[head(type_)]


def _item_usages(read: ValueUsage) -> list[ValueUsage | None]:
    """Return the usage of each item of a mocked list: two items, or as many as are read by position."""
    other = read.items or next(iter(read.positions.values()), None)
    return [read.positions.get(position, other) for position in range(read.length or max([1, *read.positions]) + 1)]


def _typed_example(read: ValueUsage, number: int) -> str:
    """Return a string of the form that the value's Python type requires, if possible the one that suits its readers."""
    example, suiting = STRING_FORMS[read.python_name].format(number), str(read.preferred)
    pattern = r"-?\d+(\.\d+)?" if read.python_name == "Decimal" else re.sub(r"\d", "[0-9a-f]", example)
    return suiting if re.fullmatch(pattern, suiting) else example


def _can_be_read(type_: Type, read: ValueUsage) -> bool:
    """Return whether a type supports the way in which expressions use the value."""
    if read.fields:
        return all(field_type(type_, name) is not None for name in read.fields)
    return head(type_) in ("list", "table") if read.items or read.positions else is_number(type_) or not read.is_number


def is_unconstrained(type_: Type) -> bool:
    """Return whether any part of a type is unconstrained."""
    if isinstance(type_, str) or type_ is None:
        return type_ in ("any", "record", None)
    return type_[0] != "enum" and any(
        map(is_unconstrained, dict(type_[1]).values() if type_[0] == "record" else type_[1:])
    )


def param_example(param: Param, usage: ValueUsage | None = None) -> Any:
    """Return a value within the param's bounds. `pattern` is ignored."""
    if param.values:
        return param.values[0]
    value = example_value(param.type, usage)
    if param.min is not None and isinstance(value, (int, float)):
        return max(value, param.min)
    if param.max is not None and isinstance(value, (int, float)):
        return min(value, param.max)
    return value
