"""Durations as Python code passes them, inside and outside flows."""

from __future__ import annotations

import math
from datetime import timedelta
from numbers import Real
from typing import TypeGuard

from graft.plan.quantities import duration_ms

Duration = float | str | timedelta


def to_seconds(duration: Duration) -> float:
    """Convert seconds, a timedelta or a string such as "30s". Raises ValueError or TypeError."""
    if isinstance(duration, str):
        try:
            return duration_ms(duration) / 1000
        except ValueError as error:
            raise ValueError(f"{duration!r} is {error}") from None
    seconds = duration.total_seconds() if isinstance(duration, timedelta) else duration
    if isinstance(seconds, bool) or not isinstance(seconds, (int, float)) or math.isnan(seconds):
        raise TypeError(f'expected seconds, a timedelta or a string such as "30s", got {duration!r}')
    return seconds


def argument_seconds(name: str, duration: Duration) -> float:
    """Convert the argument `name` to seconds. Raises ValueError or TypeError, with that name in the message.

    A negative duration, such as the time left until a past deadline, is 0.
    """
    try:
        if _is_number(duration):
            duration = float(duration)
        return max(0.0, to_seconds(duration))
    except TypeError as error:
        raise TypeError(f"`{name}`: {error}") from None
    except (ValueError, OverflowError) as error:
        raise ValueError(f"`{name}`: {error}") from None


def check_timeout(timeout: Duration | None) -> float | None:
    """Return the argument `timeout` in seconds, or None if there is no limit."""
    if timeout is None:
        return None
    return argument_seconds("timeout", timeout)


def _is_number(value: object) -> TypeGuard[float]:
    """Return whether a value is a real number of any class, such as one of NumPy's, but not a bool."""
    return isinstance(value, Real) and not isinstance(value, bool)
