"""Detection of synchronous steps that compete for the GIL.

While two or more run, a thread samples the instruction at which each has given up the GIL. I/O and native code release
it inside a call or an operator. A thread at a backward jump or a function entry can only have been preempted.

We rejected measuring CPU time, which cannot tell the GIL from a busy machine. The price is that a step goes unnoticed
if it spends nearly all its time in native calls that hold the GIL.
"""

from __future__ import annotations

import sys
import threading
import time
from collections import Counter
from opcode import opmap
from typing import Final

from graft.platform.limits import processors
from graft.worker.python.current_step import PythonStep

SAMPLE_SECONDS: Final = 0.025
WINDOW_SAMPLES: Final = 30
PREEMPTED_SAMPLES: Final = 6  # per window, for a thread to count as CPU-bound
SUGGESTION: Final = (
    "CPU-bound steps are contending for the GIL, so they share one core; "
    'give them `executor="process"` to run them in parallel'
)

_PREEMPTION_POINTS: Final = {code for name, code in opmap.items() if "JUMP_BACKWARD" in name or name == "RESUME"}


class GilContention:
    """A monitor that writes `SUGGESTION` to the log of a contending step, at most once."""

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
