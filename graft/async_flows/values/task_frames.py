"""The traceback of a task's exception, which an app's flow passes to error trackers if it does not catch that.

The flow may run in another process than the task, so the record has only the locations of the frames.
"""

from __future__ import annotations

import sys
import traceback
from types import FrameType, TracebackType
from typing import Final

MAX_FRAMES: Final = 50  # of one exception; the innermost ones are kept
FRAMES: Final = "__graft_frames__"  # the attribute of a rebuilt exception that has its locations

Location = tuple[str, int, str]
"""A file, a line and the name of a function."""


def locations_of(entry: TracebackType | None) -> list[Location]:
    """Return the locations in a traceback, outermost first."""
    frames = list(traceback.walk_tb(entry))[-MAX_FRAMES:]
    return [(_storable(frame.f_code.co_filename), line or 0, frame.f_code.co_name) for frame, line in frames]


def _storable(path: str) -> str:
    return path.encode(errors="backslashreplace").decode()


def append_task_frames(error: BaseException) -> None:
    """Extend the traceback of a rebuilt exception with the frames of its task, which have no variables."""
    inner = None
    for file, line, function in reversed(vars(error).pop(FRAMES, ())):
        inner = TracebackType(inner, _frame_at(file, line, function), -1, line)
    last = error.__traceback__
    if last is None:
        error.__traceback__ = inner
        return
    while last.tb_next is not None:
        last = last.tb_next
    last.tb_next = inner


def _frame_at(file: str, line: int, function: str) -> FrameType:
    """Return a frame with a location. Python makes frames only by running code, and this code does nothing else."""
    code = compile("frames.append(get_frame())", file, "exec").replace(co_name=function, co_firstlineno=line)
    frames: list[FrameType] = []
    exec(code, {"frames": frames, "get_frame": sys._getframe}, {})
    return frames[0]
