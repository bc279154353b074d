"""Conversion of user input, from flags or TOML, to typed JSON values.

Strings are parsed as the target type, TOML dates become ISO strings, and `"15m"` becomes seconds. Invalid input raises
a ValueError that states what was expected.
"""

from __future__ import annotations

import json
import math
import re
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from itertools import repeat
from typing import Any

from graft.plan.nesting import MAX_JSON_DEPTH, nests_deeper
from graft.plan.quantities import TooLong, duration_ms, size_bytes
from graft.plan.type_trees import Type, head, parse_timestamp, problems

MAX_TEXT_DIGITS = 300

_INT = re.compile(r"[+-]?[0-9]+")
_BOOLS = {"true": True, "yes": True, "on": True, "1": True, "false": False, "no": False, "off": False, "0": False}


class _TooDeep(ValueError):
    def __init__(self, what: str) -> None:
        super().__init__(f"the {what} is nested too deep: the limit is {MAX_JSON_DEPTH} levels")


def convert(type_: Type, value: Any, *, from_text: bool = False) -> Any:
    """Convert `value` to a JSON value of `type_`, or raise ValueError.

    A string for the type `any` stays a string, unless `from_text` marks it as command-line input and it is valid JSON.
    """
    result = _convert(type_, _plain(value), from_text, 0)
    if errors := problems(type_, result):
        is_unquoted = any(
            error.endswith(("expected string, got float", "expected string, got int")) for error in errors
        )
        raise ValueError("; ".join(errors) + is_unquoted * ' (put text and decimals in quotes, as in "19.99")')
    _check_json(result)
    return result


def read_json(text: str, *, wrappers: int = 0) -> Any:
    """Parse JSON that a user wrote, or raise ValueError. The outermost `wrappers` levels do not count as depth."""
    value = _json(text, wrappers)
    _check_json(value)
    return value


def _check_json(value: Any) -> None:
    """Raise ValueError for non-finite numbers and lone surrogates, which JSON cannot represent."""
    try:
        json.dumps(value, allow_nan=False, ensure_ascii=False, default=lambda _: None).encode()
    except UnicodeEncodeError:
        raise ValueError("not valid Unicode text") from None
    except ValueError:
        raise ValueError("a number is infinite or too large, which JSON cannot hold") from None


def parse_duration(text: str) -> float:
    """Parse `"500ms"`, `"1h 30m"` or a plain number into seconds. Raises ValueError."""
    try:
        return duration_ms(text) / 1000
    except TooLong as error:
        raise ValueError(f"expected duration, got {_quote(text)}: {error}") from None
    except ValueError:
        return _number(text.strip(), "a duration such as 15m, 1h 30m or 500ms", text)


def parse_size(text: str) -> int:
    """Parse `"10MiB"`, `"64kB"` or `"512"` into bytes. Raises ValueError."""
    try:
        return size_bytes(text)
    except ValueError:
        raise ValueError(f"expected a size such as 10MiB, 64kB or 512, got {_quote(text)}") from None


def _plain(value: Any, depth: int = 0) -> Any:
    """Convert TOML dates and times to ISO strings, recursively."""
    if depth >= MAX_JSON_DEPTH and isinstance(value, (list, tuple, dict)):
        raise _TooDeep("value")
    if isinstance(value, (datetime, date, time)):
        return value.isoformat()
    if isinstance(value, timedelta):
        return value.total_seconds()
    if isinstance(value, (list, tuple)):
        return list(map(_plain, value, repeat(depth + 1)))  # a comprehension would take a second frame per level
    if isinstance(value, dict):
        return dict(zip(map(str, value), map(_plain, value.values(), repeat(depth + 1)), strict=True))
    return value


def _convert(type_: Type, value: Any, from_text: bool, depth: int) -> Any:
    name = head(type_)
    if name == "optional":
        if value is None or (from_text and value in ("null", "")):
            return None
        return _convert(type_[1], value, from_text, depth)
    if name == "union":
        return _as_member(type_, value, from_text, depth)
    if isinstance(value, str):
        return _from_text(type_, value, from_text, depth)
    if name == "list" and isinstance(value, list):
        return [_convert(type_[1], item, False, depth + 1) for item in value]
    if name == "table" and isinstance(value, dict):
        return {key: _convert(type_[1], item, False, depth + 1) for key, item in value.items()}
    if name == "record" and isinstance(value, dict) and not isinstance(type_, str):
        fields = dict(type_[1])
        return {key: _convert(fields.get(key, "any"), item, False, depth + 1) for key, item in value.items()}
    return value


def _as_member(union: Type, value: Any, from_text: bool, depth: int) -> Any:
    """Convert to a union: try the value as JSON, then unchanged, then as each member type."""
    as_json = _convert("any", value, from_text, depth)
    for result in (as_json, value):
        if not problems(union, result):
            return result
    for member in union[1:]:
        with suppress(ValueError):
            if not problems(member, result := _convert(member, value, from_text, depth)):
                return result
    return as_json


def _from_text(type_: Type, text: str, from_text: bool, depth: int) -> Any:
    name = head(type_)
    if name in _READERS:
        return _READERS[name](text)
    if name == "enum":
        return _member(type_[1], text)
    if name in ("list", "table", "record"):
        return _convert(type_, _container(type_, text), False, depth + 1)
    if name == "any" and from_text:
        try:
            return _json(text)
        except _TooDeep:
            raise
        except ValueError:
            return text
    return text


def _container(type_: Type, text: str) -> Any:
    """Parse a list or table from JSON, or a list from comma-separated values."""
    if text.lstrip()[:1] in ("[", "{"):
        try:
            return _json(text)
        except ValueError as error:
            raise ValueError(f"expected a {head(type_)} as JSON: {error}") from None
    if head(type_) == "list":
        return [part.strip() for part in text.split(",")] if text.strip() else []
    raise ValueError(f"expected a {head(type_)} as JSON, got {_quote(text)}")


def _json(text: str, wrappers: int = 0) -> Any:
    def refuse(word: str) -> Any:
        raise ValueError(f"{word} is not a JSON value")

    if nests_deeper(text.encode(errors="replace"), MAX_JSON_DEPTH + wrappers):
        raise _TooDeep("JSON")
    try:
        return json.loads(text, parse_constant=refuse, object_pairs_hook=_unique_dict)
    except ValueError as error:
        if "set_int_max_str_digits" in str(error):
            raise ValueError("an integer has too many digits") from None
        raise


def _unique_dict(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    """Build a dict, rejecting duplicate keys."""
    result = dict(pairs)
    if len(result) < len(pairs):
        duplicate = next(key for key, times in Counter(key for key, _ in pairs).items() if times > 1)
        raise ValueError(f"duplicate key {_quote(duplicate)}")
    return result


def _member(values: tuple[Any, ...], text: str) -> Any:
    """Return the enum value that a string names, or the string itself so that validation reports it."""
    for value in values:
        if value == text or (not isinstance(value, str) and json.dumps(value) == text):
            return value
    return text


def _int(text: str) -> int:
    stripped = text.strip().replace("_", "")
    if not _INT.fullmatch(stripped) or len(stripped) > MAX_TEXT_DIGITS:
        raise ValueError(f"expected int, got {_quote(text)}")
    return int(stripped)


def _float(text: str) -> float | int:
    return _number(text, "float", text)


def _number(text: str, expected: str, original: str) -> float:
    try:
        value = float(text) if len(text) <= MAX_TEXT_DIGITS else math.nan
    except ValueError:
        value = math.nan
    if not math.isfinite(value):
        raise ValueError(f"expected {expected}, got {_quote(original)}")
    return value


def _bool(text: str) -> bool:
    value = _BOOLS.get(text.strip().lower())
    if value is None:
        raise ValueError(f"expected bool (true or false), got {_quote(text)}")
    return value


def _none(text: str) -> None:
    if text not in ("null", "none", ""):
        raise ValueError(f"expected null, got {_quote(text)}")


def _iso_reader(name: str) -> Callable[[str], str]:
    def read(text: str) -> str:
        parsed = parse_timestamp(name, text.strip())
        if parsed is None:
            example = "2026-03-01" if name == "date" else "2026-03-01T12:00:00Z"
            raise ValueError(f"expected {name} such as {example}, got {_quote(text)}")
        return parsed.isoformat()

    return read


_READERS: dict[str, Callable[[str], Any]] = {
    "int": _int,
    "float": _float,
    "bool": _bool,
    "none": _none,
    "date": _iso_reader("date"),
    "datetime": _iso_reader("datetime"),
    "duration": parse_duration,
    "bytes": parse_size,
}


def _quote(text: str) -> str:
    return repr(text if len(text) <= 60 else text[:59] + "…")
