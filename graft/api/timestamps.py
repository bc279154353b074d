"""Machine-readable timestamps."""

from __future__ import annotations

from datetime import UTC, datetime


def iso(wall_ms: int | None) -> str | None:
    """Format Unix time in milliseconds as `2026-01-31T06:00:00.123Z`."""
    if wall_ms is None:
        return None
    return datetime.fromtimestamp(wall_ms / 1000, UTC).strftime("%Y-%m-%dT%H:%M:%S.") + f"{wall_ms % 1000:03d}Z"
