"""Implementations of the date and duration functions.

Each takes a stored value, or the Python value that the `python` form has decoded. Anything that would depend on the
machine's time zone is an error, because members may differ in it.
"""

from __future__ import annotations

import re
from datetime import date, datetime, time, timedelta, tzinfo
from itertools import pairwise
from typing import Any, Final

from graft.errors import AbsentValue, ExpressionError
from graft.expressions.budget import Meter
from graft.expressions.python_values import encode
from graft.expressions.text import MAX_WIDTH, spec_problem
from graft.expressions.trees import COMPARE
from graft.plan.quantities import duration_ms
from graft.plan.types import kind, parse_timestamp

_DATE_PARTS: Final = ("year", "month", "day")
PARTS: Final[dict[str, tuple[str, ...]]] = {
    "date": _DATE_PARTS,
    **dict.fromkeys(("datetime", "zoned"), (*_DATE_PARTS, "hour", "minute", "second", "microsecond")),
    "timedelta": ("days", "seconds", "microseconds"),
}
"""The attributes of each Python type."""
COMPARISONS: Final = frozenset({*COMPARE, "min", "max", "sorted", "count"})
"""The operations that compare their operands, or the items of those."""
_DIRECTIVE: Final = re.compile(r"%(?:[aAbBdDefFGHIjmMpRSTuUVwWyYz%]|-[dHIjmMS]|(?P<unsupported>.?))", re.DOTALL)


def is_date_format(spec: str) -> bool:
    """Return whether a format specification is meant for `strftime`."""
    return re.search(r"%-?[A-Za-z]", spec) is not None and spec_problem(spec) is not None


def check_wall_clock_order(values: list[Any]) -> None:
    """Raise ExpressionError if the datetimes in `values` may lie on both sides of a clock change in one zone.

    Python compares those by their wall-clock time, and all others as instants. The offsets do not tell which applies.
    """
    for value in values:  # extended with nested values while iterating
        if isinstance(value, (dict, tuple, frozenset)):
            values += value.values() if isinstance(value, dict) else value
    for first, second in pairwise(sorted(value for value in values if isinstance(value, datetime) and value.tzinfo)):
        elapsed, on_clock = second - first, second.replace(tzinfo=None) - first.replace(tzinfo=None)
        if timedelta(0) < abs(elapsed - on_clock) <= timedelta(hours=1) and min(elapsed, on_clock) <= timedelta(0):
            raise ExpressionError(f"the order of {first} and {second} depends on their zones: compare them in UTC")


def _parse(value: Any) -> date:
    if value is None:
        raise AbsentValue("expected a date or datetime, got null")
    parsed = parse_timestamp("date", value) or parse_timestamp("datetime", value) if type(value) is str else value
    if not isinstance(parsed, date):
        got = repr(value[:40]) if type(value) is str else kind(value)
        raise ExpressionError(f"expected a date or datetime in ISO 8601 format, got {got}")
    return parsed


def _aware(value: Any) -> datetime:
    parsed = _parse(value)
    if not isinstance(parsed, datetime) or parsed.tzinfo is None:
        raise ExpressionError(f"{parsed.isoformat()} has no UTC offset, so it does not identify an instant")
    return parsed


def _timedelta(value: Any) -> timedelta:
    if isinstance(value, timedelta):
        return value
    if type(value) is str and len(value) <= MAX_WIDTH:
        return timedelta(milliseconds=duration_ms(value))
    if type(value) not in (int, float):
        raise (AbsentValue if value is None else ExpressionError)(f"expected a duration, got {kind(value)}")
    return timedelta(seconds=value)


def _zone(name: Any) -> tzinfo:
    from graft.utilities.time_zones import load_zone  # lazy: most flows name no zone

    try:
        offset = datetime.strptime(name, "%z").tzinfo if name[0] in "+-" else None
        return offset or load_zone(name)
    except LookupError, ValueError, TypeError, OSError:
        raise ExpressionError(f"unknown time zone {name!r:.60}: expected one like 'Asia/Tokyo' or '+09:00'") from None


def to_seconds(meter: Meter, x: Any) -> float:
    return _timedelta(x).total_seconds()


def to_date(meter: Meter, x: Any) -> str:
    return date.isoformat(_parse(x))


def to_datetime(meter: Meter, x: Any) -> Any:
    parsed = _parse(x)
    return encode(parsed if isinstance(parsed, datetime) else datetime.combine(parsed, time()))


def date_part(meter: Meter, x: Any, name: Any) -> Any:
    value = _timedelta(x) if name in PARTS["timedelta"] else _parse(x)
    if name not in PARTS[type(value).__name__]:
        raise ExpressionError(f"a {type(value).__name__} has no part {name!r:.40}")
    return getattr(value, name)


def date_replace(meter: Meter, x: Any, **parts: Any) -> Any:
    return encode(_parse(x).replace(**parts))


def weekday(meter: Meter, x: Any) -> int:
    return _parse(x).weekday()


def isoformat(meter: Meter, x: Any) -> str:
    return _parse(x).isoformat()


def timestamp(meter: Meter, x: Any) -> float:
    return _aware(x).timestamp()


def astimezone(meter: Meter, x: Any, zone: Any) -> str:
    meter.spend(100)  # may load the zone's rules
    return _aware(x).astimezone(_zone(zone)).isoformat().replace("+00:00", "Z")


def strftime(meter: Meter, x: Any, pattern: Any) -> str:
    if type(pattern) is not str or len(pattern) > MAX_WIDTH:
        raise ExpressionError(f"the format must be a string of at most {MAX_WIDTH} characters")
    meter.spend(len(pattern), 49 + 8 * len(pattern))
    for match in _DIRECTIVE.finditer(pattern):
        if match["unsupported"] is not None:
            raise ExpressionError(f"the directive `{match[0]}` is not supported")
    return _parse(x).strftime(pattern)
