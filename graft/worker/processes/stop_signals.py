"""Tracking of stop signals received by this process or its supervisor.

A service manager signals every process in a cgroup, in any order. If a Python step fails because its subprocess was
stopped that way, the attempt is lost rather than failed. A worker host records its own signal. Under `graft run`, where
the signal cancels the run, the supervisor reports it.
"""

from __future__ import annotations

import signal
import time
from typing import Final

import trio

SIGNAL_DELAY_SECONDS: Final = 0.2  # maximum delay between a subprocess's signal and ours
STOP_SIGNALS: Final = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)
STOP_STATUSES: Final = frozenset(status for number in STOP_SIGNALS for status in (-number, 128 + number))
"""The exit codes of a program killed by a stop signal, directly or as reported by a shell."""

_last: list[float] = []  # time of the last signal, seconds of `time.monotonic`


def record_signal(*_: object) -> None:
    """Record a stop signal. Usable as a signal handler."""
    _last[:] = [time.monotonic()]


async def was_signalled_since(since: float, seconds: float = 0.0) -> bool:
    """Return whether a signal arrived after the monotonic time `since`, waiting up to `seconds` for one."""
    deadline = trio.current_time() + seconds
    while not (_last and _last[0] >= since):
        if trio.current_time() >= deadline:
            return False
        await trio.sleep(0.01)
    return True
