"""GitHub's loose comparisons: strings ignore case, and values of different types compare as numbers."""

from __future__ import annotations

import json
import math
import operator
from collections.abc import Iterable
from typing import Any, Final, Literal

from attrs import evolve, frozen

Kind = Literal["string", "number", "bool", "list", "status", "any"]

OPERATORS: Final = {
    "==": operator.eq,
    "!=": operator.ne,
    "<": operator.lt,
    ">": operator.gt,
    "<=": operator.le,
    ">=": operator.ge,
}
_KINDS: Final[dict[type, Kind]] = {str: "string", int: "number", float: "number", bool: "bool", list: "list"}
_RESULTS: Final = {
    "succeeded": "success",
    "failed": "failure",
    "timed_out": "failure",
    "cancelled": "cancelled",
    "skipped": "skipped",
}
"""GitHub's name for each status."""


class Untranslatable(ValueError):
    """An expression has no equivalent. The message names the offending part."""


@frozen
class Operand:
    """A translated expression. `values` lists all that it can evaluate to, or is empty if that is unknown."""

    text: str
    kind: Kind = "any"
    values: tuple[Any, ...] = ()
    is_literal: bool = False
    test: str = ""  # its truth, if that is simpler than testing `text`


def literal(value: Any) -> Operand:
    text = repr(value) if isinstance(value, str) else json.dumps(value, ensure_ascii=False)
    return Operand(text, _KINDS.get(type(value), "any"), (value,), is_literal=True)


def one_of(text: str, values: Iterable[Any]) -> Operand:
    """Return an operand that evaluates to one of `values`."""
    values = tuple(values)
    kinds = {_KINDS.get(type(value), "any") for value in values}
    return Operand(text, kinds.pop() if len(kinds) == 1 else "any", values)


def as_value(operand: Operand) -> Operand:
    """Replace a status by GitHub's name for it."""
    return one_of(f"{_RESULTS}[{operand.text}]", _RESULTS.values()) if operand.kind == "status" else operand


def truth(operand: Operand) -> str:
    """Return the condition for GitHub's truth of an operand, by which even the text "false" is true."""
    operand = as_value(operand)
    if operand.test or operand.kind == "bool":
        return operand.test or operand.text
    if operand.kind == "string":
        return f"{operand.text} != ''"
    if operand.kind == "number":
        return f"bool({operand.text})"
    return f"""json({operand.text}) not in ['""', '0', '0.0', 'false', 'null']"""


def printable(operand: Operand) -> str:
    """Return an expression that is formatted as GitHub formats the operand: `3` for 3.0, nothing for null."""
    text = as_value(operand).text
    if operand.kind == "number" and not operand.values:
        return f"int({text}) if ({text}) % 1 == 0 else {text}"
    return f"default({text}, '')" if None in operand.values else text


def lowered(operand: Operand) -> str:
    if operand.kind != "string":
        return f"lower(str({printable(operand)}))"
    return repr(operand.values[0].lower()) if operand.is_literal else f"lower({operand.text})"


def comparison(left: Operand, symbol: str, right: Operand) -> str:
    """Translate a comparison. Raises Untranslatable if it needs a conversion that flows do not have."""
    if symbol in ("==", "!=") and left.is_literal:  # The cases below look for a literal only on the right.
        left, right = right, left
    if left.is_literal and right.is_literal:
        return json.dumps(_holds(left.values[0], symbol, right.values[0]))
    if left.kind == "status" and right.is_literal:
        statuses = [status for status, name in _RESULTS.items() if _holds(name, symbol, right.values[0])]
        return f"{left.text} == {statuses[0]!r}" if len(statuses) == 1 else f"{left.text} in {statuses}"
    return _compare_values(as_value(left), symbol, as_value(right))


def _compare_values(left: Operand, symbol: str, right: Operand) -> str:
    """Translate a comparison of operands that are not statuses, trying the exact translations first."""
    kinds = {left.kind, right.kind}
    if kinds == {"string"}:
        return f"{lowered(left)} {symbol} {lowered(right)}"
    if kinds == {"number"} or (kinds == {"bool"} and symbol in ("==", "!=")):
        return f"{left.text} {symbol} {right.text}"
    # The types differ or are unknown. With a literal, GitHub's conversion can be applied now instead of at run time.
    if left.values and right.is_literal:
        matching = (value for value in left.values if _holds(value, symbol, right.values[0]))
        encoded = sorted({json.dumps(value, ensure_ascii=False, separators=(",", ":")) for value in matching})
        return f"json({left.text}) in {encoded}" if encoded else "false"
    if left.kind == "number" and right.is_literal:
        # A literal that is not a number converts to NaN, for which only `!=` holds.
        number = _number(right.values[0])
        return f"{left.text} {symbol} {number}" if math.isfinite(number) else json.dumps(symbol == "!=")
    # A value whose type is known only at run time fails the step if it does not fit.
    if kinds == {"any", "string"} and None not in (*left.values, *right.values):
        sides = (lowered(side) if side.kind == "string" else f"lower({side.text})" for side in (left, right))
        return f" {symbol} ".join(sides)
    if kinds <= {"any", "number", "bool"} and kinds != {"any"}:
        return f" {symbol} ".join(
            side.text if side.kind == "number" else f"float({side.text})" for side in (left, right)
        )
    raise Untranslatable("GitHub's comparison of values of different types")


def contains(container: Operand, item: Operand) -> str:
    if container.kind != "list":
        if container.kind == "any" and not (container.values and list not in map(type, container.values)):
            raise Untranslatable("`contains()` of a value that may be a string or a list")
        return f"({lowered(item)} in {lowered(container)})"
    element = one_of("element", (element for value in container.values for element in value))
    operand = item if item.is_literal or " " not in item.text else evolve(item, text=f"({item.text})")
    return f"any([{comparison(element, '==', operand)} for element in {container.text}])"


def _holds(left: Any, symbol: str, right: Any) -> bool:
    if isinstance(left, str) and isinstance(right, str):
        return bool(OPERATORS[symbol](left.lower(), right.lower()))
    return bool(OPERATORS[symbol](_number(left), _number(right)))


def _number(value: Any) -> float:
    try:
        return 0.0 if value in (None, "") else float(value)
    except TypeError, ValueError, OverflowError:
        return math.nan
