"""Points in time on the command line."""

from __future__ import annotations

from contextlib import suppress
from datetime import datetime

from graft.api.timestamps import iso
from graft.errors import UsageError
from graft.plan.types import convert


def parse_when(option: str, text: str | None, now: int) -> int | None:
    """Convert a timestamp, or a duration before `now`, to Unix time in milliseconds. Raises UsageError."""
    if text is None:
        return None
    with suppress(ValueError, OverflowError):
        return max(0, now - int(convert("duration", text) * 1000))
    with suppress(ValueError, OverflowError):
        timestamp = max(0, round(datetime.fromisoformat(text).timestamp() * 1000))
        iso(timestamp)  # an offset can put it beyond the last year
        return timestamp
    raise UsageError(
        f"{option} {text}: expected a duration or a timestamp", hint="for example, 10m, 2h, or 2026-01-31T06:00"
    )
