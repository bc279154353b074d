"""Human-readable formatting of durations and sizes."""

from __future__ import annotations

from typing import Final

TIMES: Final = ((86400, "d"), (3600, "h"), (60, "m"), (1, "s"))
SIZES: Final = ((2**40, "TiB"), (2**30, "GiB"), (2**20, "MiB"), (2**10, "KiB"))


def format_duration(seconds: float) -> str:
    """Format `seconds` in the largest unit that is exact: `90s`, `5m`, `250ms`."""
    for unit, name in TIMES:
        if seconds >= unit and seconds % unit == 0:
            return f"{round(seconds / unit)}{name}"
    in_ms = seconds * 1000
    if abs(in_ms - round(in_ms)) < 1e-9:
        return f"{round(in_ms)}ms"
    return f"{seconds:.9f}".rstrip("0").rstrip(".") + "s"


def format_size(number: int) -> str:
    for unit, name in SIZES:
        if number and number % unit == 0:
            return f"{number // unit}{name}"
    return str(number)
