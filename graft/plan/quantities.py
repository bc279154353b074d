"""Parsing, formatting and limits of numbers, durations, sizes and amounts of machine resources.

Integers in flow files have 64 bits, as in TOML; computed values may be as large as a float. Durations are limited to a
century, which easily fits the timers' 64-bit milliseconds.

Amounts are integers: thousandths of a CPU for `cpu`, bytes for `memory`, and plain counts for custom resources.
"""

from __future__ import annotations

import math
import re
from collections.abc import Iterable
from typing import Any, Final

MAX_INT_BITS = 1023
"""The size limit that lets every integer convert to a finite float, so that any JSON reader accepts it."""

MAX_INT64, MIN_INT64 = 2**63 - 1, -(2**63)

DURATION_UNITS: dict[str, int] = {"ms": 1, "s": 1000, "m": 60_000, "h": 3_600_000, "d": 86_400_000, "w": 604_800_000}
"""Milliseconds per unit."""

SIZE_UNITS: dict[str, int] = {
    "": 1,
    "b": 1,
    **{unit: 1000**power for power, unit in enumerate(("k", "m", "g", "t"), 1)},
    **{unit: 1000**power for power, unit in enumerate(("kb", "mb", "gb", "tb"), 1)},
    **{unit: 1024**power for power, unit in enumerate(("kib", "mib", "gib", "tib"), 1)},
}
"""Bytes per lower-case unit."""

SHOWN_UNITS = ("B", "KiB", "MiB", "GiB", "TiB")

MAX_DURATION_MS = 100 * 366 * DURATION_UNITS["d"]

DURATION_TEXT = r"([0-9]{1,15}(?:\.[0-9]{1,9})?)\s*(ms|s|m|h|d|w)"
_PART = re.compile(rf"\s*{DURATION_TEXT}")
_SIZE = re.compile(r"\s*([0-9]{1,15}(?:\.[0-9]{1,9})?)\s*([A-Za-z]*)\s*")

CPU: Final = "cpu"
MEMORY: Final = "memory"

Amounts = tuple[tuple[str, int], ...]
"""`(name, amount)` pairs, sorted by name."""

ONE_CPU: Final = 1000
"""The `cpu` amount of one whole CPU."""

MAX_CPUS: Final = 1_000_000
_SIZES: Final = (("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10))


class TooLong(ValueError):
    """A duration of more than a century."""


def duration_ms(text: str) -> float:
    """Parse `"500ms"`, `"1.5h"` or `"1h 30m"` into milliseconds. Raises ValueError, including beyond a century."""
    total, at = 0.0, 0
    stripped = text.strip()
    while at < len(stripped):
        part = _PART.match(stripped, at)
        if part is None:
            break
        total += float(part[1]) * DURATION_UNITS[part[2]]
        at = part.end()
    if at < len(stripped) or not stripped:
        raise ValueError("not a duration: expected a number and a unit (ms, s, m, h, d, w)")
    if total > MAX_DURATION_MS:
        raise TooLong("longer than a century")
    return total


def render_duration(millis: int) -> str:
    """Format a duration in its largest exact unit, such as `"90s"`. The output is stored in replicated state."""
    for unit, size in sorted(DURATION_UNITS.items(), key=lambda item: -item[1]):
        if millis and millis % size == 0:
            return f"{millis // size}{unit}"
    return f"{millis}ms"


def size_bytes(text: str) -> int:
    """Parse `"10MiB"`, `"64kB"` or `"512"` into bytes. Raises ValueError."""
    match = _SIZE.fullmatch(text)
    if match is None or match[2].lower() not in SIZE_UNITS:
        raise ValueError("not a size: expected a number and a unit (kB, MiB, …)")
    unit = SIZE_UNITS[match[2].lower()]
    return round(float(match[1]) * unit) if "." in match[1] else int(match[1]) * unit


def render_size(size: float) -> str:
    """Format an approximate size, such as `"3.5 MiB"`."""
    for unit in SHOWN_UNITS:
        if size < 1024 or unit == SHOWN_UNITS[-1]:
            break
        size /= 1024
    return f"{size:.0f} {unit}" if size >= 10 or unit == "B" else f"{size:.1f} {unit}"


def render_measure(type_: Any, value: float) -> str:
    """Format a number in its type's notation, such as `1h 30m` for a duration or `10MiB` for a size."""
    if type_ in ("bytes", ("optional", "bytes")) and value > 0:
        unit = next(unit for unit in reversed(SHOWN_UNITS) if value % SIZE_UNITS[unit.lower()] == 0)
        return f"{value / SIZE_UNITS[unit.lower()]:.0f}{unit}"
    if type_ not in ("duration", ("optional", "duration")) or value <= 0:
        return f"{value:.15g}" if isinstance(value, float) else str(value)
    remaining, parts = round(value * 1000), []
    for name in ("d", "h", "m", "s", "ms"):
        number, remaining = divmod(remaining, DURATION_UNITS[name])
        parts += [f"{number}{name}"] if number else []
    return " ".join(parts) or f"{value:.15g}s"


def number_problem(type_: str, value: Any) -> str | None:
    """Return an error message if a number is too large for `type_`."""
    if type(value) is int and value.bit_length() > MAX_INT_BITS:
        return f"expected {type_}, got an integer of more than {MAX_INT_BITS} bits"
    if type_ == "duration" and abs(value) > MAX_DURATION_MS / 1000:
        return "expected duration, got more than a century"
    if type_ == "bytes" and abs(value) > MAX_INT64:
        return "expected bytes, got more than 8 EiB"
    return None


def parse_amount(name: str, value: Any) -> int:
    """Parse an amount from a flow or a setting. Raises ValueError whose message is the expected form."""
    is_number = isinstance(value, (int, float)) and not isinstance(value, bool) and 0 <= value <= MAX_INT64
    if name == CPU:
        if not is_number or value > MAX_CPUS:
            raise ValueError("a number of CPUs such as 2 or 0.5")
        thousandths: int = math.ceil(value * ONE_CPU)
        return thousandths
    if name == MEMORY:
        try:
            if isinstance(value, str) and not value.strip().isdecimal():
                return size_bytes(value)
        except ValueError:
            pass
        raise ValueError('a size such as "4GiB" or "512MiB"')
    if not is_number or not isinstance(value, int):
        raise ValueError("an integer")
    return value


def render_amount(name: str, amount: int) -> str:
    """Format an amount. The output is stored in replicated state, so it must not change."""
    if name == CPU:
        return f"{amount // ONE_CPU}.{amount % ONE_CPU:03}".rstrip("0").rstrip(".")
    if name == MEMORY:
        for unit, size in _SIZES:
            if amount >= size:
                return f"{amount // size}.{amount % size * 10 // size}".removesuffix(".0") + unit
        return f"{amount}B"
    return str(amount)


def render_amounts(amounts: Iterable[tuple[str, int]]) -> str:
    """Format several amounts, as in `cpu=2 and memory=4GiB`."""
    return " and ".join(f"{name}={render_amount(name, amount)}" for name, amount in amounts)
