"""The clock that stamps files. It advances in ticks, so it lags behind `time.time_ns`."""

from __future__ import annotations

import time
from typing import Final

from graft.platform.clocks import FILE_TICK_NS, file_time_ns

SECOND_NS: Final = 10**9


def file_clock_ns(wall_ns: int) -> int:
    """Return the earliest timestamp of a file that was written at `wall_ns` or later."""
    return wall_ns - 2 * FILE_TICK_NS


def is_current_tick(timestamp_ns: int) -> bool:
    """Return whether a write may still get this timestamp, unless it is far in the future."""
    if timestamp_ns % SECOND_NS == 0:  # the file system stores whole seconds
        timestamp_ns += SECOND_NS
    return 0 <= timestamp_ns - file_time_ns() <= 2 * SECOND_NS


def wait_for_file_clock(timestamp_ns: int) -> None:
    """Block until a write gets a later timestamp than this one."""
    while is_current_tick(timestamp_ns):
        time.sleep(0.001)
