"""The line of user code, as `file:number`, at which a flow makes a call or waits."""

from __future__ import annotations

import os
from dis import opname
from functools import cache
from traceback import walk_tb
from types import AsyncGeneratorType, CodeType, FrameType
from typing import Any, Final

from graft.usercode.source_tracking import is_project_code

_PACKAGES: Final = ("graft", "graft_dsl", "asyncio", "contextlib")


def calling_line(frame: FrameType | None, stop: CodeType) -> str:
    """Return the innermost line of the project in a stack up to `stop`, or else that of a library, or ""."""
    innermost = ""
    while frame is not None and frame.f_code is not stop:
        if not _is_runtime(frame):
            if _is_project_file(frame.f_code.co_filename):
                return _location(frame)
            innermost = innermost or _location(frame)
        frame = frame.f_back
    return innermost


def calling_project_line(frame: FrameType | None, stop: CodeType) -> str:
    """Return the innermost line of the project in a stack up to `stop`, or ""."""
    while frame is not None and frame.f_code is not stop:
        if not _is_runtime(frame) and _is_project_file(frame.f_code.co_filename):
            return _location(frame)
        frame = frame.f_back
    return ""


def suspended_line(coroutine: object) -> str:
    """Return the innermost line of the project at which a coroutine waits, or ""."""
    line = ""
    while (frame := getattr(coroutine, "cr_frame", None)) is not None:
        if not _is_runtime(frame) and _is_project_file(frame.f_code.co_filename):
            line = _location(frame)
        coroutine = getattr(coroutine, "cr_await", None)
    return line


def suspended_generator(generator: AsyncGeneratorType[Any, Any]) -> str:
    """Describe an async generator of the project that waits at a `yield`, or return ""."""
    frame = generator.ag_frame
    if frame is None or generator.ag_running or not _is_project_file(frame.f_code.co_filename):
        return ""
    return f"`{generator.__name__}` at {_location(frame)}"


def raising_line(error: BaseException) -> str:
    """Return the innermost line of the project in an exception's traceback, or ""."""
    frames = (entry for entry in walk_tb(error.__traceback__) if not _is_runtime(entry[0]))
    lines = [project_line(frame.f_code.co_filename, number) for frame, number in frames]
    return next(filter(None, reversed(lines)), "")


def is_raised_by_project(error: BaseException) -> bool:
    """Return whether an exception began at a `raise` or an `assert` of the project, and so was intended."""
    entry = error.__traceback__
    while entry is not None and entry.tb_next is not None:
        entry = entry.tb_next
    if entry is None or _is_runtime(entry.tb_frame):
        return False
    code = entry.tb_frame.f_code
    return opname[code.co_code[entry.tb_lasti]] == "RAISE_VARARGS" and _is_project_file(code.co_filename)


def project_line(file: str, number: int) -> str:
    """Return a location if it is in the project, or else ""."""
    return f"{os.path.basename(file)}:{number}" if _is_project_file(file) else ""


def _is_runtime(frame: FrameType) -> bool:
    return frame.f_globals.get("__name__", "").partition(".")[0] in _PACKAGES


@cache
def _is_project_file(file: str) -> bool:
    return is_project_code(file) and not file.startswith(("<frozen", "<string>"))


def _location(frame: FrameType) -> str:
    return f"{os.path.basename(frame.f_code.co_filename)}:{frame.f_lineno}"
