"""Detection of async steps that block the shared event loop, and of synchronous steps that compete for the GIL.

While async steps are running, a thread polls the loop's iteration counter. If it stalls for a second, the loop thread's
stack reveals the offending task and line.
"""

from __future__ import annotations

import sys
import threading
import time
from collections import Counter
from collections.abc import Callable
from opcode import opmap
from types import FrameType
from typing import Any, Final

import trio

from graft.platform.limits import processors
from graft.worker.python.current_step import PythonStep

POLL_SECONDS: Final = 0.25
BLOCKED_SECONDS: Final = 1.0

SAMPLE_SECONDS: Final = 0.025
WINDOW_SAMPLES: Final = 30
PREEMPTED_SAMPLES: Final = 6  # per window, for a thread to count as CPU-bound
SUGGESTION: Final = (
    "CPU-bound steps are contending for the GIL, so they share one core; "
    'give them `executor="process"` to run them in parallel'
)

_PREEMPTION_POINTS: Final = {code for name, code in opmap.items() if "JUMP_BACKWARD" in name or name == "RESUME"}


class LoopWatchdog(trio.abc.Instrument):
    """A watchdog that calls `report(task, frame, seconds)` from its own thread, once per stall."""

    def __init__(self, report: Callable[[trio.lowlevel.Task, FrameType, float], None]) -> None:
        self._report = report
        self._iteration = 0
        self._is_waiting = False  # the loop is idle, waiting for I/O
        self._loop_thread_id = 0
        self._coroutines = 0
        self._closed = False
        self._active = threading.Event()

    def enter(self) -> None:
        """Register a running async step. Must be paired with `exit`."""
        if not self._loop_thread_id:
            self._loop_thread_id = threading.get_ident()
            trio.lowlevel.add_instrument(self)
            threading.Thread(target=self._run, name="graft loop watch", daemon=True).start()
        self._coroutines += 1
        if not self._active.is_set():
            self._active.set()

    def exit(self) -> None:
        self._coroutines -= 1

    def close(self) -> None:
        if self._loop_thread_id:
            trio.lowlevel.remove_instrument(self)
            self._closed = True
            self._active.set()

    def before_io_wait(self, timeout: float) -> None:
        self._is_waiting = True

    def after_io_wait(self, timeout: float) -> None:
        self._is_waiting = False
        self._iteration += 1

    def _run(self) -> None:
        iteration, since, is_reported = -1, 0.0, False
        while True:
            if not self._coroutines:
                self._active.clear()
                # Clearing the event may have erased a wake-up from `enter` or `close`.
                if not (self._coroutines or self._closed):
                    self._active.wait()
            if self._closed:
                return
            now = time.monotonic()
            if self._is_waiting or self._iteration != iteration:
                iteration, since, is_reported = self._iteration, now, False
            elif now - since >= BLOCKED_SECONDS and not is_reported:
                is_reported = True
                culprit = _task_in(sys._current_frames().get(self._loop_thread_id))
                if culprit is not None:
                    self._report(*culprit, now - since)
            time.sleep(POLL_SECONDS)


def _task_in(frame: FrameType | None) -> tuple[trio.lowlevel.Task, FrameType] | None:
    """Return the running task, taken from a local variable of Trio's run loop, and its innermost frame."""
    innermost = frame
    while frame is not None:
        if frame.f_code.co_name == "unrolled_run":
            task: Any = frame.f_locals.get("task")
            return (task, innermost) if isinstance(task, trio.lowlevel.Task) and innermost else None
        frame = frame.f_back
    return None


class GilContention:
    """A monitor that writes `SUGGESTION` to the log of a contending step, at most once.

    While two or more synchronous steps run, a thread samples the instruction at which each has given up the GIL. I/O
    and native code release it inside a call or an operator. A thread at a backward jump or a function entry can only
    have been preempted.

    We rejected measuring CPU time, which cannot tell the GIL from a busy machine. The price is that a step goes
    unnoticed if it spends nearly all its time in native calls that hold the GIL.
    """

    def __init__(self) -> None:
        self._steps: dict[int, PythonStep] = {}  # by thread id
        self._sampling = threading.Lock()  # held by the sampler, and for good once there is nothing to suggest

    def enter(self, step: PythonStep) -> None:
        """Register the calling thread. Must be paired with `exit`."""
        self._steps[threading.get_ident()] = step
        if len(self._steps) > 1 and self._sampling.acquire(blocking=False):
            try:
                threading.Thread(target=self._run, name="graft GIL watch", daemon=True).start()
            except RuntimeError:  # out of threads
                self._sampling.release()

    def exit(self) -> None:
        self._steps.pop(threading.get_ident(), None)

    def _run(self) -> None:
        if processors() < 2 or not getattr(sys, "_is_gil_enabled", lambda: True)():
            return
        while (step := self._find_contender()) is None:
            self._sampling.release()
            if len(self._steps) < 2 or not self._sampling.acquire(blocking=False):
                return
        step.log.note(SUGGESTION)

    def _find_contender(self) -> PythonStep | None:
        """Sample one window, and return a running step if several threads were CPU-bound at the same time."""
        counts, overlapped = Counter[int](), False
        for _ in range(WINDOW_SAMPLES):
            time.sleep(SAMPLE_SECONDS)
            preempted = self._preempted_threads()
            counts.update(preempted)
            overlapped = overlapped or len(preempted) > 1
        busy = [thread for thread, count in counts.items() if count >= PREEMPTED_SAMPLES]
        return next(filter(None, map(self._steps.get, busy)), None) if overlapped and len(busy) > 1 else None

    def _preempted_threads(self) -> list[int]:
        return [
            thread
            for thread, frame in sys._current_frames().items()
            if thread in self._steps and frame.f_code.co_code[frame.f_lasti] in _PREEMPTION_POINTS
        ]
