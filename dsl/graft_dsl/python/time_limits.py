"""Time limits for building a flow.

Importing large libraries on a cold machine takes much longer than any flow function should, so imports have a separate
limit. That includes the imports inside a flow function, which a periodic timer recognizes by the call stack.
"""

from __future__ import annotations

import signal
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from types import FrameType
from typing import Final

SAMPLE_SECONDS: Final = 0.25


class BuildTimeout(BaseException):
    """An exceeded limit. A BaseException, so that `except Exception` in user code cannot swallow it."""

    def __init__(self, seconds: float, *, is_import: bool) -> None:
        activity = "importing the flow's modules" if is_import else "building the flow"
        super().__init__(f"{activity} took more than {seconds:g} s")
        self.suggestion = (
            "move import-time work into a task, or raise the limit with GRAFT_IMPORT_SECONDS"
            if is_import
            else "check for an infinite loop, and move slow work into a task"
        )


@contextmanager
def time_limits(build_seconds: float, import_seconds: float) -> Iterator[None]:
    """Raise BuildTimeout in the main thread once imports, or all other code, have used up their time."""
    spent: defaultdict[bool, float] = defaultdict(float)
    sampled_at = time.monotonic()

    def sample(signum: int, frame: FrameType | None) -> None:
        nonlocal sampled_at
        is_import, now = _is_importing(frame), time.monotonic()
        spent[is_import] += now - sampled_at
        sampled_at = now
        if spent[is_import] >= (limit := import_seconds if is_import else build_seconds):
            signal.setitimer(signal.ITIMER_REAL, 0)
            raise BuildTimeout(limit, is_import=is_import)

    previous = signal.signal(signal.SIGALRM, sample)
    interval = min(SAMPLE_SECONDS, build_seconds)
    signal.setitimer(signal.ITIMER_REAL, interval, interval)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, previous)


def _is_importing(frame: FrameType | None) -> bool:
    """Return whether `frame` runs on behalf of an import that the builder, or code called by it, has started."""
    while frame is not None and frame.f_globals.get("__name__") != f"{__package__}.builder":
        if frame.f_code.co_filename.startswith("<frozen importlib") or frame.f_code.co_name == "<module>":
            return True
        frame = frame.f_back
    return False
