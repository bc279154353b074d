"""Wall-clock time for display."""

from __future__ import annotations

import time

SWITCH_SECONDS = 0.001
"""The GIL switch interval. Steps wait for the storage thread to get the GIL after each sync (docs/decisions/0003)."""


def now_ms() -> int:
    """Return the Unix time in milliseconds."""
    return time.time_ns() // 1_000_000
