"""Points in time and timeouts on the command line."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from datetime import datetime
from typing import Any

import click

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


def timeout_option[F: Callable[..., Any]](default: str, help: str, *, show_default: bool = True) -> Callable[[F], F]:
    """Add `--timeout`, which is a duration or a number of seconds, passed to the command as `seconds`."""
    settings: dict[str, Any] = {"default": default, "show_default": show_default, "help": help}
    return click.option("--timeout", "seconds", metavar="DURATION", callback=_parse_timeout, **settings)


def _parse_timeout(_ctx: click.Context, _param: click.Parameter, text: str) -> float:
    try:
        return max(0.0, float(text)) if text.replace(".", "", 1).isdecimal() else float(convert("duration", text))
    except ValueError as error:
        raise UsageError(f"--timeout: {error}", hint="for example, 30s or 2m") from None
