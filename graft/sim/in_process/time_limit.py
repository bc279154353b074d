"""A worker's time limit, for a flow's function that runs on the simulator's own thread.

A timer signal interrupts the function even while it sleeps or waits for a lock. Only the main thread gets signals, so a
test that simulates on another thread has no limit. Time that the function could not use does not count, so that a busy
machine fails no sweep.
"""

from __future__ import annotations

import signal
import threading
import time
import traceback
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import takewhile
from pathlib import Path
from types import FrameType
from typing import Final

from graft.async_flows.flow_run import FlowRun
from graft.async_flows.step_loop import StepLoop
from graft.errors import UsageError
from graft.platform.processes import starved_seconds
from graft.worker.failures import describe_stuck_flow
from graft.worker.kinds.async_flows import Stuck, yield_seconds
from graft.worker.python.exceptions import format_stack

SAMPLES: Final = 10  # within the limit
_ACTIVATION: Final = FlowRun.run_until_idle.__code__
_DEBUGGERS: Final = ("bdb", "pydevd")


class _Watch:
    """The handler of the timer signal during one activation."""

    def __init__(self, loop: StepLoop, base: Path) -> None:
        self._loop = loop
        self._base = base
        self._limit_seconds = yield_seconds()
        self.interval_seconds = self._limit_seconds / SAMPLES

        # The monotonic time and `starved_seconds` at the previous sample. Most activations end before the first.
        self._previous: tuple[float, float] | None = None

        # The time in which the function had no CPU, its process was suspended, or a debugger was waiting for input.
        self._excused_seconds = 0.0

        self.error: UsageError | None = None

    def sample(self, number: int, frame: FrameType | None) -> None:
        frames = takewhile(lambda entry: entry[0].f_code is not _ACTIVATION, traceback.walk_stack(frame))
        stack = list(frames)[::-1]
        now = time.monotonic()
        starved = starved_seconds()
        busy_since = self._loop.busy_since
        if self._previous is None:
            self._excused_seconds = 0.0 if busy_since is None else now - busy_since
        elif any(caller.f_globals.get("__name__") in _DEBUGGERS for caller, _ in stack):
            self._excused_seconds += now - self._previous[0]
        else:
            lateness = now - self._previous[0] - self.interval_seconds
            self._excused_seconds += max(starved - self._previous[1], lateness)
        self._previous = (now, starved)

        if busy_since is None or now - busy_since - self._excused_seconds <= self._limit_seconds:
            return
        title, detail = describe_stuck_flow(self._limit_seconds, format_stack(stack, self._base))
        self.error = self.error or UsageError(title, hint=detail)
        # This ends the flow even if its code catches the exception.
        self._loop.fatal_error = Stuck()
        raise Stuck


@contextmanager
def limit_time(loop: StepLoop, base: Path) -> Iterator[None]:
    """Raise UsageError, with the stack of the flow's function, if that runs too long without awaiting a step."""
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    watch = _Watch(loop, base)
    # A test runner may have a timer of its own, which is paused meanwhile.
    outer_timer = signal.setitimer(signal.ITIMER_REAL, 0)
    outer_handler = signal.signal(signal.SIGALRM, watch.sample)
    try:
        signal.setitimer(signal.ITIMER_REAL, watch.interval_seconds, watch.interval_seconds)
        yield
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, outer_handler)
        signal.setitimer(signal.ITIMER_REAL, *outer_timer)
        if watch.error is not None:
            raise watch.error from None
