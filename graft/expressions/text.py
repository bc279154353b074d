"""Conversion of values to strings, for `str`, `json`, templates and f-strings.

Strings are unchanged and other values become JSON, so a value looks the same in messages, environment variables and API
responses. Floats use Python's shortest round-trip representation.
"""

from __future__ import annotations

import json
import re
from typing import Any

from graft.errors import ExpressionError
from graft.expressions.budget import Meter

MAX_WIDTH = 1000
MAX_PRECISION = 100

_SPEC = (
    r"(?:(?P<fill>[^{}])?(?P<align>[<>=^]))?(?P<sign>[-+ ])?\#?0?(?P<width>\d+)?[,_]?(?:\.(?P<precision>\d+))?"
    r"(?P<type>[bdeEfFgGosxX%])?"
)

_plain = json.JSONEncoder(ensure_ascii=False, allow_nan=False, check_circular=False, separators=(",", ":"))
_sorted = json.JSONEncoder(
    ensure_ascii=False, allow_nan=False, check_circular=False, separators=(",", ":"), sort_keys=True
)


def spec_problem(spec: str) -> str | None:
    """Return an error message if a format specification such as `>8.2f` is invalid."""
    match = re.fullmatch(_SPEC, spec)
    if match is None:
        return "not a format specification: [[fill]align][sign][#][0][width][,][.precision][type]"
    if len(match["width"] or "") > 6 or int(match["width"] or 0) > MAX_WIDTH:
        return f"the width is more than {MAX_WIDTH}"
    if len(match["precision"] or "") > 6 or int(match["precision"] or 0) > MAX_PRECISION:
        return f"the precision is more than {MAX_PRECISION}"
    return None


def null_error(expression: str, hint: str = "") -> ExpressionError:
    """Return the error for an expression whose null would become the text "null"."""
    hint = hint or f"supply a value with `default({expression}, …)`, or skip the step with `when`"
    return ExpressionError(f"`{expression}` is null, which cannot be used in a string", where=expression, hint=hint)


def to_json(meter: Meter, value: Any, sort_keys: bool = False) -> str:
    """Encode a value as compact JSON, or raise ExpressionError."""
    expected = 2 * meter.visit(value)
    meter.spend(0, expected)
    try:
        text = (_sorted if sort_keys else _plain).encode(value)
    except (ValueError, TypeError) as error:
        raise ExpressionError(f"cannot encode the value as JSON: {error}") from None
    if len(text) > expected:  # control characters take six characters each
        meter.spend(0, len(text) - expected)
    return text


def to_text(meter: Meter, value: Any) -> str:
    if type(value) is str:
        return value
    if type(value) is float or (type(value) is int and -(1 << 64) < value < 1 << 64):
        return str(value)
    return to_json(meter, value)


def to_formatted(meter: Meter, value: Any, spec: str) -> str:
    """Apply a valid format specification. Values other than numbers are converted to strings first."""
    plain = value if type(value) in (int, float) else to_text(meter, value)
    meter.spend(1, 49 + (len(plain) if isinstance(plain, str) else 400) + MAX_WIDTH)
    try:
        return format(plain, spec)
    except (ValueError, OverflowError) as error:
        raise ExpressionError(f"cannot format the value with `{spec}`: {error}") from None
