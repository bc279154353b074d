"""The full traceback of a failed Python step. Its error record holds only an excerpt."""

from __future__ import annotations

import os
import traceback
from types import FrameType, TracebackType
from typing import Final

from graft.api.logs import TRACEBACK_NOTE
from graft.worker.logs.redaction import Redactor
from graft.worker.logs.store import StepLog

_RUNTIME: Final = frozenset(
    {"graft", "graft_dsl", "trio", "trio_asyncio", "outcome", "asyncio", "importlib", "threading"}
)


def is_runtime_frame(frame: FrameType) -> bool:
    """Return whether a frame belongs to the machinery that calls a step's function."""
    return str(frame.f_globals.get("__name__")).partition(".")[0] in _RUNTIME


def user_traceback(error: BaseException) -> TracebackType | None:
    """Return the traceback from the step's function on, or None if the error did not pass through it."""
    entry = error.__traceback__
    while entry is not None and is_runtime_frame(entry.tb_frame):
        entry = entry.tb_next
    return entry


def log_traceback(log: StepLog, error: BaseException, redactor: Redactor | None, bundle: bytes = b"") -> None:
    """Append the traceback of `error` to a step's log, as Python would print it.

    Files in the directory `bundle`, which is a temporary copy of the flow's, are named relative to it.
    """
    try:
        text = "".join(traceback.format_exception(type(error), error, user_traceback(error) or error.__traceback__))
    except Exception:  # the exception's own attributes can raise
        return
    if bundle:
        text = text.replace(f'File "{os.fsdecode(bundle)}/', 'File "')
    log.flush()
    log.note(TRACEBACK_NOTE)
    log.note((redactor.excerpt(text) if redactor else text).rstrip("\n"), "err")
