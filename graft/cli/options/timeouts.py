"""The value of `--timeout`: a duration, or a number of seconds."""

from __future__ import annotations

from graft.errors import UsageError
from graft.plan.types import convert


def parse_timeout(text: str) -> float:
    try:
        return max(0.0, float(text)) if text.replace(".", "", 1).isdecimal() else float(convert("duration", text))
    except ValueError as error:
        raise UsageError(f"--timeout: {error}", hint="for example, 30s or 2m") from None
