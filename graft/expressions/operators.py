"""Operators on JSON values, with Python's semantics and resource limits.

Operators take the meter first, and the caller adds the location to their errors. Integers are limited to
`MAX_INT_BITS`. Infinity and NaN are errors because JSON cannot represent them.
"""

from __future__ import annotations

import operator
import re
from collections.abc import Callable, Iterable
from datetime import datetime
from math import isfinite
from typing import Any, Final

from graft.errors import AbsentValue, ExpressionError
from graft.expressions.budget import Meter, Strictness
from graft.plan.parts import Part
from graft.plan.quantities import MAX_INT_BITS
from graft.plan.types import kind, parse_timestamp

_GREATEST: Final = (1 << MAX_INT_BITS) - 1
_LEAST: Final = -_GREATEST

PLAIN: Final = frozenset({int, float})
_NUMBERS = PLAIN | {bool}
_CONTAINERS = frozenset({list, dict})
NOT_FINITE: Final = "the result is not a finite number"
_NUMERAL: Final = re.compile(r"\s*[-+]?(\d+(\.\d*)?|\.\d+)([eE][-+]?\d+)?\s*", re.ASCII)
_MAX_NUMERAL_LENGTH: Final = 64
_BOOLEANS: Final = {"true": True, "false": False}


def number(value: Any) -> Any:
    """Return an arithmetic result, or raise ExpressionError if it is out of range."""
    if type(value) is float:
        if not isfinite(value):
            raise ExpressionError(NOT_FINITE)
    elif type(value) is complex:
        raise ExpressionError("the result is not a real number")
    elif not _LEAST <= value <= _GREATEST:
        raise ExpressionError(f"the integer has more than {MAX_INT_BITS} bits")
    return value


def _type_error(verb: str, left: Any, right: Any) -> ExpressionError:
    return ExpressionError(f"cannot {verb} {kind(left)} and {kind(right)}")


def add(meter: Meter, left: Any, right: Any) -> Any:
    if type(left) in _NUMBERS and type(right) in _NUMBERS:
        return number(left + right)
    if type(left) is str and type(right) is str:
        meter.spend(0, 49 + len(left) + len(right))
    elif type(left) is list and type(right) is list:
        meter.spend((len(left) + len(right)) // 8, 56 + 8 * (len(left) + len(right)))
    else:
        raise _type_error("add", left, right)
    return left + right


def subtract(meter: Meter, left: Any, right: Any) -> Any:
    if type(left) not in _NUMBERS or type(right) not in _NUMBERS:
        raise ExpressionError(f"cannot subtract {kind(right)} from {kind(left)}")
    return number(left - right)


def multiply(meter: Meter, left: Any, right: Any) -> Any:
    if type(left) in _NUMBERS and type(right) in _NUMBERS:
        return number(left * right)
    if type(left) in _NUMBERS:
        left, right = right, left
    if type(left) not in (str, list) or type(right) not in (int, bool):
        raise _type_error("multiply", left, right)
    length = len(left) * max(right, 0)
    meter.spend(*_size(left, length))
    return left * right


def divide(meter: Meter, left: Any, right: Any) -> Any:
    _check_division(left, right)
    return number(left / right)


def floor_divide(meter: Meter, left: Any, right: Any) -> Any:
    _check_division(left, right)
    return number(left // right)


def remainder(meter: Meter, left: Any, right: Any) -> Any:
    _check_division(left, right)
    return number(left % right)


def _check_division(left: Any, right: Any) -> None:
    if type(left) not in _NUMBERS or type(right) not in _NUMBERS:
        raise ExpressionError(f"cannot divide {kind(left)} by {kind(right)}")
    if right == 0:
        raise ExpressionError("division by zero")


def power(meter: Meter, left: Any, right: Any) -> Any:
    if type(left) not in _NUMBERS or type(right) not in _NUMBERS:
        raise ExpressionError(f"cannot raise {kind(left)} to the power of {kind(right)}")
    if left == 0 and right < 0:
        raise ExpressionError("division by zero")
    if type(left) is not float and type(right) is not float:
        bits = (int(left).bit_length() - 1) * right  # the result has more bits than this
        if bits > MAX_INT_BITS:
            raise ExpressionError(f"the integer has more than {MAX_INT_BITS} bits")
    try:
        return number(left**right)
    except OverflowError:
        raise ExpressionError(NOT_FINITE) from None


def negate(meter: Meter, value: Any) -> Any:
    if type(value) not in _NUMBERS:
        raise ExpressionError(f"cannot negate {kind(value)}")
    return -value


def unary_plus(meter: Meter, value: Any) -> Any:
    if type(value) not in _NUMBERS:
        raise ExpressionError(f"expected a number, got {kind(value)}")
    return +value


BINARY: dict[str, Callable[[Meter, Any, Any], Any]] = {
    "+": add,
    "-": subtract,
    "*": multiply,
    "/": divide,
    "//": floor_divide,
    "%": remainder,
    "**": power,
}


def parse_timestamps(texts: Iterable[Any]) -> list[datetime] | None:
    """Parse the values as zoned timestamps, or return None if any is not one.

    Timestamps cannot be compared as strings, because their offsets may differ.
    """
    timestamps = []
    for text in texts:
        if type(text) is not str or text[10:11] != "T":
            return None
        timestamp = parse_timestamp("datetime", text)
        if not isinstance(timestamp, datetime) or timestamp.tzinfo is None:
            return None
        timestamps.append(timestamp)
    return timestamps


def _number_and_numeral(left: Any, right: Any) -> tuple[float, str] | None:
    """Return a number and text that spells one, if the operands are those in either order."""
    value, text = (right, left) if type(left) is str else (left, right)
    if type(value) in PLAIN and type(text) is str and len(text) <= _MAX_NUMERAL_LENGTH and _NUMERAL.fullmatch(text):
        return value, text
    return None


def _spelling_error(value: float, text: str) -> ExpressionError:
    if type(value) is bool:
        hint = "convert the text with `from_json()`, or accept both: `x in [true, 'true']`"
        return ExpressionError(
            f'cannot compare the boolean {str(value).lower()} with the text "{text.strip()}"', hint=hint
        )
    hint = "convert the text with `int()` or `float()`, or the number with `str()`"
    return ExpressionError(f'cannot compare the number {value} with the text "{text.strip()}"', hint=hint)


def _boolean_of(text: str) -> bool | None:
    return _BOOLEANS.get(text.strip().lower()) if len(text) <= _MAX_NUMERAL_LENGTH else None


def _boolean_and_spelling(meter: Meter, left: Any, right: Any) -> tuple[bool, str] | None:
    """Return a boolean and text that spells the same one. The other spelling differs from it as the author expects."""
    value, text = (right, left) if type(left) is str else (left, right)
    is_spelled = type(value) is bool and type(text) is str and _boolean_of(text) is value
    return (value, text) if is_spelled and Strictness.BOOLEANS in meter.strictness else None


def _differ_only_in_spelling(meter: Meter, left: Any, right: Any) -> tuple[float, str] | None:
    """Return a number or a boolean and its spelling, if two unequal values would be equal but for such pairs."""
    if type(left) is type(right) is list and len(left) == len(right):
        parts = list(zip(left, right, strict=True))
    elif type(left) is type(right) is dict and left.keys() == right.keys():
        parts = [(left[key], right[key]) for key in left]
    elif pair := _number_and_numeral(left, right):
        value, text = pair
        return pair if text.strip() == str(value) or float(text) == value else None
    else:
        return _boolean_and_spelling(meter, left, right)
    pair = None
    for first, second in parts:
        if first != second and (pair := _differ_only_in_spelling(meter, first, second)) is None:
            break
    return pair


def check_misses(meter: Meter, item: Any, candidates: Iterable[Any]) -> None:
    """Raise ExpressionError if a search would have found `item`, had a number or a boolean not been given as text.

    A search is refused only then, since its list may have both kinds on purpose, as `[0, '0']` does.
    """
    is_plain_text = type(item) is str and _number_and_numeral(0, item) is None and _boolean_of(item) is None
    if is_plain_text or not meter.strictness:
        return
    for candidate in candidates:
        may_match = type(candidate) is not type(item) or type(item) in _CONTAINERS
        if may_match and (pair := _differ_only_in_spelling(meter, item, candidate)):
            raise _spelling_error(*pair)


def equal(meter: Meter, left: Any, right: Any) -> bool:
    """Evaluate `left == right`."""
    if is_same(meter, left, right):
        return True
    if type(left) in _CONTAINERS:
        check_misses(meter, left, (right,))
    elif type(left) is not type(right):
        pair = _number_and_numeral(left, right) or _boolean_and_spelling(meter, left, right)
        if pair and meter.strictness:
            raise _spelling_error(*pair)
    return False


def is_same(meter: Meter, left: Any, right: Any) -> bool:
    """Return whether two values are equal, whatever their types."""
    if type(left) in _CONTAINERS and type(left) is type(right):
        # Python stops at the first difference, but may walk through all of both.
        meter.visit(left)
        meter.visit(right)
    elif type(left) is str and type(right) is str:
        meter.spend(len(left) // 256)
        if left != right and left[10:11] == "T" and (times := parse_timestamps((left, right))):
            return times[0] == times[1]
    return bool(left == right)


def not_equal(meter: Meter, left: Any, right: Any) -> bool:
    return not equal(meter, left, right)


def _ordering(compare: Callable[..., bool]) -> Callable[[Meter, Any, Any], bool]:
    def ordered(meter: Meter, left: Any, right: Any) -> bool:
        if type(left) in _NUMBERS and type(right) in _NUMBERS:
            return compare(left, right)
        if type(left) is str and type(right) is str:
            meter.spend(len(left) // 256)
            if times := parse_timestamps((left, right)):
                return compare(*times)
        elif type(left) is list and type(right) is list:
            meter.visit(left)
            meter.visit(right)
        else:
            raise _type_error("compare", left, right)
        try:
            return compare(left, right)
        except TypeError:
            raise ExpressionError("cannot compare these lists: their items have different types") from None

    return ordered


def contains(meter: Meter, item: Any, container: Any) -> bool:
    """Evaluate `item in container`."""
    if type(container) is list:
        meter.visit(container)
        if type(item) in _CONTAINERS:
            meter.visit(item, max(1, len(container)))
        elif type(item) is str:
            meter.spend(len(item) // 256 * len(container))
            if parse_timestamps((item,)):
                return any(is_same(meter, item, candidate) for candidate in container)
        if item in container:
            return True
        check_misses(meter, item, container)
        return False
    if type(container) is dict:
        if type(item) in _CONTAINERS:
            raise ExpressionError(f"record keys must be strings, got {kind(item)}")
        if type(item) in _NUMBERS and (key := str(item).lower()) in container:
            check_misses(meter, item, (key,))
        return type(item) is str and item in container
    if type(container) is not str:
        raise ExpressionError(f"{kind(container)} is not a container")
    if type(item) is not str:
        raise ExpressionError(f"cannot search for {kind(item)} in a string")
    meter.spend((len(container) + len(item)) // 64)
    return item in container


def not_contains(meter: Meter, item: Any, container: Any) -> bool:
    return not contains(meter, item, container)


NATIVE: Final[dict[str, Callable[[Any, Any], Any]]] = {
    "+": operator.add,
    "-": operator.sub,
    "*": operator.mul,
    "==": operator.eq,
    "!=": operator.ne,
    "<": operator.lt,
    "<=": operator.le,
    ">": operator.gt,
    ">=": operator.ge,
}
"""The fast path for two ints or floats. This is the common case, and it saves three of four calls."""

NATIVE_WITH_CONSTANT: Final = NATIVE | {"/": operator.truediv}
"""The fast path for a nonzero constant right operand."""

COMPARE: dict[str, Callable[[Meter, Any, Any], bool]] = {
    "==": equal,
    "!=": not_equal,
    **{sign: _ordering(NATIVE[sign]) for sign in ("<", "<=", ">", ">=")},
    "in": contains,
    "not in": not_contains,
}


def field(value: Any, name: str) -> Any:
    """Evaluate `value.name`. Raises AbsentValue if the field is missing or the value is null."""
    if isinstance(value, dict):
        if name in value:
            return value[name]
        raise AbsentValue(f"there is no field `{name}`")
    if value is None:
        raise AbsentValue(f"null has no field `{name}`")
    raise ExpressionError(f"{kind(value)} has no fields: `{name}` cannot be read")


def item(value: Any, index: Any) -> Any:
    """Evaluate `value[index]`. Raises AbsentValue if there is no such item."""
    if type(value) is Part and value.is_list:  # It has only valid indexes.
        return value[index]
    if isinstance(value, dict):
        if type(index) is not str:
            raise ExpressionError(f"record keys must be strings, got {kind(index)}")
        return field(value, index)
    if value is None:
        raise AbsentValue("null has no items")
    if type(value) not in (list, str):
        raise ExpressionError(f"{kind(value)} has no items")
    if type(index) not in (int, bool):
        raise ExpressionError(f"a {kind(value)} index must be an int, got {kind(index)}")
    if not -len(value) <= index < len(value):
        raise AbsentValue(f"there is no item {index}: the length is {len(value)}")
    return value[index]


def get_slice(meter: Meter, value: Any, start: Any, stop: Any) -> Any:
    """Evaluate `value[start:stop]`."""
    if type(value) not in (list, str):
        raise ExpressionError(f"{kind(value)} cannot be sliced")
    for bound in (start, stop):
        if bound is not None and type(bound) not in (int, bool):
            raise ExpressionError(f"slice bounds must be ints, got {kind(bound)}")
    first, last, _ = slice(start, stop).indices(len(value))
    length = max(0, last - first)
    meter.spend(*_size(value, length))
    return value[start:stop]


def _size(value: Any, length: int) -> tuple[int, int]:
    """Return the cost in operations and bytes of building a list or string of this length."""
    return (length // 8, 56 + 8 * length) if type(value) is list else (length // 1024, 49 + length)


def iterate(value: Any) -> Any:
    """Return `value` if it is a list or a record, or raise ExpressionError."""
    if type(value) is list or type(value) is dict:
        return value
    raise ExpressionError(f"expected a list, got {kind(value)}")
