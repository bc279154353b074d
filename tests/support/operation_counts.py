"""Counts of operations, which show how a cost grows without depending on the speed of the machine."""

from __future__ import annotations

import gc
import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import graft

PACKAGE = str(Path(graft.__file__).parent)


@contextmanager
def count_operations() -> Iterator[Counter[str]]:
    """Count the lines of Graft that this thread executes, by function. Each iteration of a comprehension is a line.

    A loop inside a built-in function, as in `sorted(keys)`, counts once.
    """
    counts = Counter[str]()

    def trace_call(frame, event, argument):
        code = frame.f_code
        if not code.co_filename.startswith(PACKAGE):
            return None
        name = f"{code.co_filename.removeprefix(PACKAGE)}:{code.co_qualname}"

        def trace_line(frame, event, argument):
            counts[name] += 1
            return trace_line

        return trace_line

    previous = sys.gettrace()
    was_collecting = gc.isenabled()
    gc.disable()
    sys.settrace(trace_call)
    try:
        yield counts
    finally:
        sys.settrace(previous)
        if was_collecting:
            gc.enable()


def assert_bounded(small: Counter[str], large: Counter[str], added_runs: int, subject: str = "it") -> None:
    """Check that no function executes as much as half a line more for each run that the larger backlog adds."""
    assert small, f"{subject} executed nothing"
    growth = {name: count for name, count in (large - small).most_common(5) if count >= added_runs / 2}
    assert not growth, f"with {added_runs} more runs, {subject} executes more lines: {growth}"
