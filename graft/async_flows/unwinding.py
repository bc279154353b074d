"""Detection of calls that a flow makes while an exception unwinds, in `except`, `finally` or `__aexit__`.

Such a call may reverse an earlier one, as `release` reverses `acquire`, so a retry must know about it
(`graft.engine.operations.rewind`). The interpreter tells which exception the running code is handling. A new task
starts without one, so it inherits that of its creator: cleanup may use `gather` or `.map()`.

A flow may also catch a failure, leave the blocks around it normally, and raise later. Their cleanup then handles no
exception. So when a call fails, each task around it notes the lines that the exception would have run on its way out.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from inspect import CO_ASYNC_GENERATOR, CO_COROUTINE
from types import CodeType, CoroutineType, FrameType
from typing import Any, Protocol

from graft.async_flows import interpreter
from graft.async_flows.exceptions import position_of
from graft.plan.calls import RAISED_BY_FLOW

CleanupLines = dict[tuple[CodeType, int], int]
"""The position of the latest failure inside a block, by each line of that block's cleanup."""


class Branch(Protocol):
    """The part of `graft.async_flows.loop.Task` that this module uses."""

    unwinds: int
    cleanup_lines: CleanupLines

    @property
    def parent(self) -> Branch | None: ...

    def get_coro(self) -> Any: ...


def unwinding_position(task: Branch | None) -> int:
    """Return `Call.unwinds` for a call that the running code of a task makes now."""
    positions = [0 if task is None else task.unwinds]
    if (error := sys.exception()) is not None:
        positions.append(position_of(error) or RAISED_BY_FLOW)
    if task is not None and task.cleanup_lines:
        positions += (task.cleanup_lines.get((frame.f_code, frame.f_lineno), 0) for frame in _running_frames())
    return max(positions)


def note_failure(task: Branch, error: BaseException) -> None:
    """Note the cleanup around a call that is about to raise `error` in the running task."""
    position = position_of(error)
    frames = _running_frames()
    while True:
        for frame in frames:
            for line in interpreter.handler_lines(frame.f_code, frame.f_lasti):
                task.cleanup_lines[frame.f_code, line] = position
        if task.parent is None:
            return
        task = task.parent
        frames = _suspended_frames(task.get_coro())


def _running_frames() -> Iterator[FrameType]:
    """Yield the frames of the running task's coroutines, innermost first."""
    frame: FrameType | None = sys._getframe()
    while frame is not None and frame.f_code is not interpreter.run_callback.__code__:
        if frame.f_code.co_flags & (CO_COROUTINE | CO_ASYNC_GENERATOR):
            yield frame
        frame = frame.f_back


def _suspended_frames(coroutine: object) -> Iterator[FrameType]:
    """Yield the frames of a coroutine and of those that it awaits."""
    while isinstance(coroutine, CoroutineType) and coroutine.cr_frame is not None:
        yield coroutine.cr_frame
        coroutine = coroutine.cr_await
