"""Plain-text formatting of durations, timestamps, statuses and values."""

from __future__ import annotations

import json
from collections.abc import Sequence
from datetime import datetime
from typing import Any

from graft.utilities.safe_text import json_text, truncate

MAX_LISTED = 6
PRETTY_COLUMNS = 88
PRETTY_DEPTH = 20
TOO_DEEP = "… nested too deeply to show"


def status_label(status: str) -> str:
    return status.replace("_", " ")


def status_phrase(status: str) -> str:
    """Return a status as a verb phrase: `failed`, `was skipped`, `is running`."""
    verb = {"succeeded": "", "failed": "", "timed_out": "", "skipped": "was ", "cancelled": "was "}.get(status, "is ")
    return verb + status_label(status)


def duration(milliseconds: float) -> str:
    """Format a duration as `84ms`, `1.2s`, `3m 04s`, `2h 05m` or `4d 3h`."""
    ms = max(0.0, milliseconds)
    if ms < 999.5:
        return f"{ms:.0f}ms"
    if ms < 59_950:
        return f"{ms / 1000:.1f}s"
    seconds = round(ms / 1000)
    if seconds < 3600:
        return f"{seconds // 60}m {seconds % 60:02}s"
    if seconds < 86_400:
        return f"{seconds // 3600}h {seconds % 3600 // 60:02}m"
    return f"{seconds // 86_400}d {seconds % 86_400 // 3600}h"


def timestamp(wall_ms: int) -> str:
    """Format Unix milliseconds as local time."""
    return datetime.fromtimestamp(wall_ms / 1000).astimezone().strftime("%Y-%m-%d %H:%M:%S")


def counted(count: int, noun: str) -> str:
    """Return a count with a regular noun, such as `1 run` or `2 runs`."""
    return f"{count} {noun}{'' if count == 1 else 's'}"


def join_names(names: Sequence[str]) -> str:
    return ", ".join(names[:MAX_LISTED]) + (f" and {len(names) - MAX_LISTED} more" if len(names) > MAX_LISTED else "")


def format_value(value: Any, columns: int = 60) -> str:
    """Format a value on one line of at most `columns` characters."""
    return truncate(compact_json(value), columns)


def compact_json(value: Any) -> str:
    """Format a value as one-line JSON, or as a placeholder if it is nested too deeply."""
    try:
        return json_text(json.dumps(value, ensure_ascii=False))
    except RecursionError:
        return json.dumps(TOO_DEEP)


def pretty_json(value: Any, indent: str = "") -> str:
    """Format a value as indented JSON. Short or deeply nested containers stay on one line."""
    line = compact_json(value)
    short = len(line) + len(indent) <= PRETTY_COLUMNS
    if short or not value or not isinstance(value, (list, dict)) or len(indent) >= 2 * PRETTY_DEPTH:
        return line
    deeper = indent + "  "
    if isinstance(value, dict):
        inner = [f"{compact_json(name)}: {pretty_json(item, deeper)}" for name, item in value.items()]
        return "{\n" + ",\n".join(deeper + item for item in inner) + "\n" + indent + "}"
    return "[\n" + ",\n".join(deeper + pretty_json(item, deeper) for item in value) + "\n" + indent + "]"


def cost(amount: float) -> str:
    """Format a cost without a currency: with two decimals, or up to three significant digits if it is below 1."""
    exponent = int(f"{amount:e}".partition("e")[2])
    whole, _, fraction = f"{amount:.{max(2, 2 - exponent)}f}".partition(".")
    return f"{whole}.{fraction.rstrip('0'):0<2}"


def common_prefix(first: str, second: str) -> str:
    pairs = enumerate(zip(first, second, strict=False))
    return first[: next((index for index, (one, other) in pairs if one != other), len(second))]
