"""Implementations of the built-in functions declared in `functions`."""

from __future__ import annotations

import hashlib
import math
from operator import itemgetter
from typing import Any

import msgspec

from graft.errors import AbsentValue, ExpressionError
from graft.expressions.budget import MAX_VALUE_DEPTH, Meter
from graft.expressions.operators import NOT_FINITE, check_misses, field, is_same, iterate, number, parse_timestamps
from graft.expressions.text import to_json, to_text
from graft.expressions.typed_operands import stored
from graft.plan.nesting import nests_deeper
from graft.plan.parts import Part
from graft.plan.tags import escape_input
from graft.plan.types import kind

MAX_NUMBER_TEXT = 400
MAX_DIGITS = 400

_MISSING: Any = object()


def _text(value: Any) -> str:
    if type(value) is not str:
        raise ExpressionError(f"expected a string, got {kind(value)}")
    return value


def _list(value: Any) -> list[Any]:
    if type(value) is not list:
        raise ExpressionError(f"expected a list, got {kind(value)}")
    return value


def _record(value: Any) -> dict[str, Any]:
    if type(value) is not dict:
        raise ExpressionError(f"expected a record, got {kind(value)}")
    return value


def _number(value: Any) -> Any:
    if type(value) not in (int, float, bool):
        raise ExpressionError(f"expected a number, got {kind(value)}")
    return value


def _int(value: Any) -> int:
    if type(value) not in (int, bool):
        raise ExpressionError(f"expected an int, got {kind(value)}")
    return int(value)


def length(meter: Meter, x: Any) -> int:
    if type(x) is Part:
        return x.length
    if type(x) not in (str, list, dict):
        raise ExpressionError(f"{kind(x)} has no length")
    return len(x)


def _extreme(choose: Any, name: str) -> Any:
    def extreme(meter: Meter, *values: Any, default: Any = _MISSING) -> Any:
        items = iterate(values[0]) if len(values) == 1 else list(values)
        meter.visit(items)
        if not items:
            if default is _MISSING:
                raise ExpressionError(f"{name}() of an empty list; pass `default=…`")
            return default
        try:
            if times := parse_timestamps(items):
                return list(items)[times.index(choose(times))]
            return choose(items)
        except TypeError:
            raise ExpressionError(f"the items cannot be compared: {_kinds(items)}") from None

    return extreme


minimum = _extreme(min, "min")
maximum = _extreme(max, "max")


def _kinds(items: Any) -> str:
    return ", ".join(sorted({kind(item) for item in items}))


def total(meter: Meter, numbers: Any) -> Any:
    items = _list(numbers)
    meter.spend(len(items))
    result: Any = 0
    for item in items:
        result += _number(item)
    return number(result)


def sort_items(meter: Meter, items: Any, reverse: Any = False) -> list[Any]:
    candidates = iterate(items)
    # A comparison sort: n log2 n comparisons, each of which may walk through an item.
    meter.visit(candidates, 1 + len(candidates).bit_length() // 4)
    meter.spend(0, 56 + 8 * len(candidates))
    try:
        if times := parse_timestamps(candidates):
            return [
                text
                for _, text in sorted(zip(times, candidates, strict=True), key=itemgetter(0), reverse=bool(reverse))
            ]
        return sorted(candidates, reverse=bool(reverse))
    except TypeError:
        raise ExpressionError(f"the items cannot be compared: {_kinds(candidates)}") from None


def absolute(meter: Meter, x: Any) -> Any:
    return abs(_number(x))


def round_number(meter: Meter, x: Any, digits: Any = None) -> Any:
    if digits is None:
        return number(round(_number(x)))
    if abs(_int(digits)) > MAX_DIGITS:
        raise ExpressionError(f"round() takes at most {MAX_DIGITS} digits")
    try:
        return number(round(_number(x), int(digits)))
    except OverflowError:
        raise ExpressionError(NOT_FINITE) from None


def make_range(meter: Meter, *bounds: Any) -> list[int]:
    numbers = [_int(item) for item in bounds]
    if len(numbers) == 3 and numbers[2] == 0:
        raise ExpressionError("the step of range() must not be 0")
    start, stop = (0, numbers[0]) if len(numbers) == 1 else numbers[:2]
    step = numbers[2] if len(numbers) == 3 else 1
    size = max(0, -((start - stop) // step))
    meter.spend(size // 8, 56 + 40 * size)
    return list(range(start, stop, step))


def any_true(meter: Meter, values: Any) -> bool:
    meter.spend(len(iterate(values)) // 8)
    return any(values)


def all_true(meter: Meter, values: Any) -> bool:
    meter.spend(len(iterate(values)) // 8)
    return all(values)


def to_int(meter: Meter, x: Any) -> int:
    if type(x) is str:
        if len(x) <= MAX_NUMBER_TEXT:
            try:
                return int(number(int(x)))
            except ValueError:
                pass
        raise ExpressionError(f"{_quote(x)} is not an int")
    return int(number(int(_number(x))))


def to_float(meter: Meter, x: Any) -> float:
    try:
        value = float(x) if type(x) is str and len(x) <= MAX_NUMBER_TEXT else math.nan
    except ValueError:
        value = math.nan
    if type(x) is str:
        if not math.isfinite(value):
            raise ExpressionError(f"{_quote(x)} is not a finite number")
        return value
    return float(number(_number(x)))


def _quote(text: str) -> str:
    return repr(text if len(text) <= 40 else text[:39] + "…")


def to_str(meter: Meter, x: Any) -> str:
    return to_text(meter, x)


def to_bool(meter: Meter, x: Any) -> bool:
    return bool(x)


def to_list(meter: Meter, x: Any) -> list[Any]:
    if type(x) is str:
        meter.spend(len(x) // 8, 56 + 60 * len(x))
        return list(x)
    meter.spend(len(iterate(x)) // 8, 56 + 8 * len(x))
    return list(x)


def to_dict(meter: Meter, x: Any) -> Any:
    if type(x) is dict:
        return stored(meter, x)
    meter.spend(len(_list(x)), 64 + 100 * len(x))
    result: dict[str, Any] = {}
    for item in x:
        if type(item) is not list or len(item) != 2 or type(item[0]) is not str:
            raise ExpressionError(f"dict() takes a list of [name, value] pairs, got an item that is {kind(item)}")
        result[item[0]] = item[1]
    return stored(meter, result)


def join_items(meter: Meter, items: Any, separator: Any) -> str:
    parts = [to_text(meter, item) for item in _list(items)]
    meter.spend(len(parts), 49 + sum(map(len, parts)) + len(_text(separator)) * len(parts))
    return str(separator).join(parts)


_PART_BYTES = 58  # a short string and its list entry


def split_string(meter: Meter, text: Any, separator: Any = None) -> list[str]:
    if separator is not None and _text(separator) == "":
        raise ExpressionError("the separator of split() must not be empty")
    max_splits = max(0, meter.size - len(_text(text))) // _PART_BYTES
    fields = text.split(separator, max_splits)
    meter.spend(len(fields) + len(text) // 256, len(text) + _PART_BYTES * len(fields))
    return list(fields)


def lower(meter: Meter, text: Any) -> str:
    meter.spend(0, 49 + 2 * len(_text(text)))
    return str(text).lower()


def upper(meter: Meter, text: Any) -> str:
    meter.spend(0, 49 + 3 * len(_text(text)))
    return str(text).upper()


def strip(meter: Meter, text: Any, characters: Any = None) -> str:
    if characters is not None and len(_text(characters)) > 1000:
        raise ExpressionError("strip() takes at most 1000 characters")
    # Each stripped character is searched for in `characters`.
    meter.spend(len(_text(text)) * (1 + len(characters or "")) // 256, 49 + len(text))
    return str(text).strip(characters)


def replace(meter: Meter, text: Any, old: Any, new: Any) -> str:
    meter.spend(len(_text(text)) // 64)
    occurrences = text.count(_text(old))
    meter.spend(occurrences // 8, 49 + len(text) + occurrences * max(0, len(_text(new)) - len(old)))
    return str(text).replace(old, new)


def starts_with(meter: Meter, text: Any, start: Any) -> bool:
    meter.spend(len(_text(start)) // 256)
    return _text(text).startswith(start)


def ends_with(meter: Meter, text: Any, end: Any) -> bool:
    meter.spend(len(_text(end)) // 256)
    return _text(text).endswith(end)


def as_json(meter: Meter, x: Any) -> str:
    return to_json(meter, x)


def from_json(meter: Meter, text: Any) -> Any:
    marks = _text(text).count("[") + text.count("{")
    meter.spend(len(text) // 16, len(text) + 64 * marks + 60 * text.count(",") + 60 * text.count(":"))
    if marks > MAX_VALUE_DEPTH and nests_deeper(text.encode("utf-8", "surrogatepass"), MAX_VALUE_DEPTH):
        raise ExpressionError(f"the value is nested deeper than {MAX_VALUE_DEPTH} levels")
    try:
        value = msgspec.json.decode(text)
    except ValueError as error:
        raise ExpressionError(f"not JSON: {error}") from None
    meter.visit(value)
    escaped = escape_input(value)
    meter.has_tags |= escaped is not value
    return escaped


def digest(meter: Meter, x: Any) -> str:
    return hashlib.sha256(to_json(meter, x, sort_keys=True).encode()).hexdigest()


def count_items(meter: Meter, items: Any, value: Any = _MISSING) -> int:
    if type(items) is str:
        if value is _MISSING or _text(value) == "":
            raise ExpressionError("count() of a string needs a non-empty substring")
        meter.spend(len(items) // 64)
        return items.count(value)
    meter.spend(len(_list(items)))
    if value is _MISSING:
        return sum(map(bool, items))
    matches = sum(1 for item in items if is_same(meter, item, value))
    check_misses(meter, value, items)
    return matches


def keys(meter: Meter, x: Any) -> list[str]:
    meter.spend(len(_record(x)) // 8, 56 + 8 * len(x))
    return list(x)


def values(meter: Meter, x: Any) -> list[Any]:
    meter.spend(len(_record(x)) // 8, 56 + 8 * len(x))
    return list(x.values())


def column(meter: Meter, records: Any, name: Any) -> list[Any]:
    meter.spend(len(_list(records)), 56 + 8 * len(records))
    result = []
    for index, item in enumerate(records):
        try:
            result.append(field(item, _text(name)))
        except AbsentValue as error:
            raise AbsentValue(f"item {index}: {error.message}") from None
    return result


def unpack(meter: Meter, items: Any, length: Any) -> Any:
    if type(items) is not list:
        raise (AbsentValue if items is None else ExpressionError)(f"cannot unpack {kind(items)}")
    if len(items) != length:
        raise ExpressionError(f"expected {length} values to unpack, got {len(items)}")
    return items
