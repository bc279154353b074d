"""System-wide clocks."""

import time

from graft.platform import LINUX

_CLOCK_REALTIME_COARSE = 5  # `time` has no name for it
_PORTABLE_TICK_NS = 10_000_000  # a 100 Hz timer, the slowest in use

FILE_TICK_NS = int(time.clock_getres(_CLOCK_REALTIME_COARSE) * 1e9) if LINUX else _PORTABLE_TICK_NS
"""The resolution of the clock that stamps files."""


def boottime() -> float:
    """Return the seconds on a system-wide clock that keeps running during suspend.

    On macOS, CLOCK_MONOTONIC does so, but `time.monotonic` does not.
    """
    return time.clock_gettime(time.CLOCK_BOOTTIME if LINUX else time.CLOCK_MONOTONIC)


def file_time_ns() -> int:
    """Return the earliest timestamp that a file written now can get."""
    return time.clock_gettime_ns(_CLOCK_REALTIME_COARSE) if LINUX else time.time_ns() - FILE_TICK_NS
