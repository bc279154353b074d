"""The system clock and entropy source, resource limits, and memory tuning."""

from __future__ import annotations

import ctypes
import gc
import os
import secrets
import time
from typing import Final

from graft.platform.clocks import boottime
from graft.platform.limits import memory_bytes, processors

GC_THRESHOLDS: Final = (50_000, 4, 20)
"""Garbage collection thresholds. Graft holds a lot of state and creates few cycles, so the default (700, 10, 10) wastes
a tenth of a member's CPU time.
"""

_ARENA_MAX: Final = -8  # see mallopt(3)
MAX_ARENAS: Final = 1


def tune_memory() -> None:
    """Tune memory management for large state and values. Call this after imports and before starting threads.

    glibc retains freed memory in per-thread arenas, which more than doubled memory use for a thousand 1 MiB results. A
    single arena costs little under the GIL.
    """
    gc.freeze()  # imported code never becomes garbage
    gc.set_threshold(*GC_THRESHOLDS)
    mallopt = getattr(ctypes.CDLL(None), "mallopt", None)  # glibc only
    if mallopt is not None:
        mallopt(_ARENA_MAX, MAX_ARENAS)


def user_name(uid: int | None = None) -> str:
    """Return the name of a user (by default the current one), or the UID if it has no name."""
    import pwd  # unavailable in browsers, where the simulator also runs

    uid = os.getuid() if uid is None else uid
    try:
        return pwd.getpwuid(uid).pw_name
    except KeyError:
        return str(uid)


class SystemClock:
    def monotonic(self) -> float:
        return time.monotonic()

    def boottime(self) -> float:
        return boottime()

    def wall(self) -> int:
        return time.time_ns() // 1_000_000


class SystemEntropy:
    def u64(self) -> int:
        return secrets.randbits(64)


__all__ = ["SystemClock", "SystemEntropy", "memory_bytes", "processors", "tune_memory", "user_name"]
