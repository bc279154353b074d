"""Helpers for declaring a setting's default, description, validator and reloadability.

Loading, reloading, `graft config show` and the reference page all derive from these declarations.

The unit is part of the type, not the name. `Seconds` accepts `"5s"`, `"1h 30m"` or a number of seconds, and `Size`
accepts `"64MiB"` or a number of bytes.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NewType, Union

import attrs
from attrs import frozen

from graft.config.units import format_size
from graft.plan.quantities import MAX_INT64

Seconds = NewType("Seconds", float)
Size = NewType("Size", int)  # bytes
User = NewType("User", str)  # a name or a UID, which a file may give as a number
Check = Callable[[Any], str | None]  # returns None if the value is valid, or else what was expected
Checks = Union[Check, "Every"]
META = "graft.setting"
MASK = "********"
BYTES = "bytes"  # makes a validator format its bounds as sizes, such as `16MiB`


class SecretText:
    """A string that is masked when printed or formatted. Use `reveal` to read it. An empty secret is falsy."""

    __slots__ = ("_text",)

    def __init__(self, text: str = "") -> None:
        self._text = text

    def reveal(self) -> str:
        return self._text

    def __bool__(self) -> bool:
        return bool(self._text)

    def __repr__(self) -> str:
        return f"SecretText({MASK!r})" if self._text else "SecretText('')"

    __str__ = __repr__

    def __eq__(self, other: object) -> bool:
        return isinstance(other, SecretText) and other._text == self._text

    def __hash__(self) -> int:
        return hash((SecretText, self._text))


@frozen
class SettingSpec:
    """The metadata of a setting. `check` runs after type conversion."""

    about: str
    reload: bool = False  # can change without a restart
    check: Checks | None = None
    shown_default: str | None = None  # for a default that depends on the machine


def setting(
    default: Any,
    description: str,
    *,
    reload: bool = False,
    check: Checks | None = None,
    shown_default: str | None = None,
    kw_only: bool = False,
) -> Any:
    """Declare a setting. A dict default is copied for each instance.

    Use `kw_only` when inserting a field before existing ones, to keep positional arguments compatible.
    """
    meaning = SettingSpec(description, reload, check, shown_default)
    if isinstance(default, dict):
        return attrs.field(factory=lambda: dict(default), kw_only=kw_only, metadata={META: meaning})
    return attrs.field(default=default, kw_only=kw_only, metadata={META: meaning})


def section(record: type, description: str) -> Any:
    """Declare a nested settings record."""
    return attrs.field(factory=record, metadata={META: SettingSpec(description)})


# Validator factories


def one_of(*words: str) -> Check:
    expected = f"{', '.join(words[:-1])} or {words[-1]}"
    return lambda value: None if value in words else expected


def subset_of(*words: str) -> Check:
    expected = f"one or more of {', '.join(words)}"
    return lambda value: None if value and set(value) <= set(words) else expected


def between(least: float, most: float, unit: str = "") -> Check:
    expected = f"at least {_with_unit(least, unit)} and at most {_with_unit(most, unit)}"
    return lambda value: None if least <= value <= most else expected


def _with_unit(number: float, unit: str) -> str:
    return format_size(int(number)) if unit == BYTES else f"{number:g}{unit}"


def at_least(least: float, unit: str = "") -> Check:
    """Accept values from `least` up to the largest signed 64-bit integer."""
    expected = f"at least {_with_unit(least, unit)}"
    return lambda value: expected if value < least else None if value <= MAX_INT64 else f"at most {MAX_INT64}"


def above(least: float, unit: str = "") -> Check:
    return lambda value: None if value > least else f"more than {_with_unit(least, unit)}"


def matches(pattern: str, expected: str) -> Check:
    import re

    compiled = re.compile(pattern)
    return lambda value: None if compiled.fullmatch(value) else expected


@frozen
class Every:
    """A validator that applies to every list item or table value."""

    check: Check


def every(check: Check) -> Every:
    return Every(check)
