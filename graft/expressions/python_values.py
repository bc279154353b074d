"""Convert between stored JSON values and values that compare and compute as their Python originals do.

A value that does not have the stored form of its type is left as it is, and the operation then rejects it: annotations
are not enforced, and an operand of an unknown type is read with the type of the other one.
"""

from __future__ import annotations

import base64
from collections.abc import Callable
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from typing import Any, Final

import msgspec

from graft.errors import ExpressionError
from graft.expressions.operators import number
from graft.plan.python_types import PythonType, key_type, part_type

MAX_DECIMAL_DIGITS: Final = 1000
"""Bounds the digits and the exponent, and so the cost of `int()`, `round()` and formatting."""


def _decimal(text: str) -> Decimal:
    value = Decimal(text)
    if len(text) > MAX_DECIMAL_DIGITS or abs(value.adjusted()) > MAX_DECIMAL_DIGITS:
        raise ExpressionError(f"the Decimal has more than {MAX_DECIMAL_DIGITS} digits")
    return value


def _path_parts(text: str) -> tuple[str, ...]:
    root = ("",) if text.startswith("/") else ()
    return (*root, *(part for part in text.split("/") if part not in ("", ".")))


_FROM_STRING: Final[dict[str, Callable[[str], Any]]] = {
    "Decimal": _decimal,
    "date": date.fromisoformat,
    "datetime": datetime.fromisoformat,
    "zoned": datetime.fromisoformat,
    "time": time.fromisoformat,
    "bytes": lambda text: base64.b64decode(text, validate=True),
    "Path": _path_parts,
    "UUID": lambda text: text.replace("-", "").lower(),
    "key": msgspec.json.decode,
}


class _Fields(dict[Any, Any]):
    """A record that can be a member of a set."""

    def __hash__(self) -> int:  # type: ignore[override]
        return hash(frozenset(self.items()))


def decode(value: Any, type_: PythonType) -> Any:
    """Return the Python value for a stored one. Lists become tuples, so that every result is hashable."""
    if type(value) is list:
        by_position = not type_.names <= {"list", "set"}
        items = (decode(item, part_type(type_, n if by_position else None)) for n, item in enumerate(value))
        return frozenset(items) if "set" in type_.names else tuple(items)
    if type(value) is dict:
        keys = key_type(type_)
        return _Fields({decode(key, keys): decode(part, part_type(type_, key)) for key, part in value.items()})
    if type(value) is str:
        for member in type_.members:
            if member.name in _FROM_STRING:
                with suppress(ValueError, ArithmeticError):
                    return _FROM_STRING[member.name](value)
    return timedelta(seconds=value) if type(value) in (int, float) and "timedelta" in type_.names else value


def encode(value: Any) -> Any:
    """Return the stored form of a scalar, as a task that returned it would produce."""
    if isinstance(value, timedelta):
        return value.total_seconds()
    return number(value) if isinstance(value, (int, float)) else msgspec.to_builtins(value)
