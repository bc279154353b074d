"""The entry points of the debugger: `breakpoint()`, `pdb.set_trace()` and `--pdb`. They import pdb only when used."""

from __future__ import annotations

import os
import sys
from typing import Any

import trio

from graft.async_flows import current as current_flow
from graft.platform.terminal import POST_MORTEM, Terminal
from graft.usercode.raised_exceptions import as_raised
from graft.usercode.skip import Skip
from graft.utilities.exception_groups import first_error
from graft.worker.attempt import RunningAttempt
from graft.worker.failures import StepFailure
from graft.worker.logs.tracebacks import user_traceback
from graft.worker.python.current_step import calling_step
from graft.worker.python.exceptions import to_failure
from graft.worker.python.import_hooks import when_imported

IN_A_FLOW = (
    "the debugger cannot stop in the function of an async flow, which is replayed and has a time limit; "
    "move the breakpoint into a task, or run the flow with `graft.testing.play`"
)


def hook_pdb() -> None:
    """Replace `pdb.set_trace`. `breakpoint()` calls it, unless PYTHONBREAKPOINT selects something else."""
    when_imported("pdb", _patch)


def _patch(pdb: Any) -> None:
    if getattr(pdb.set_trace, "__module__", None) == "pdb":  # otherwise pytest or an IDE is in charge
        pdb.set_trace = _set_trace


def _set_trace(*, header: str | None = None, **options: Any) -> None:
    import pdb

    from graft.worker.debugging.debugger import StepDebugger

    frame, step = sys._getframe(1), calling_step()
    if step is None:
        debugger = pdb.Pdb()
        if header is not None:
            debugger.message(header)
    elif step.pid == os.getpid() and isinstance(step.attempt, RunningAttempt) and _has_terminal():
        debugger = StepDebugger(step.attempt, step, header or "stopped in the debugger")
    else:
        location = f"{os.path.basename(frame.f_code.co_filename)}:{frame.f_lineno}"
        reason = "the step has no terminal" if current_flow.running.get() is None else IN_A_FLOW
        step.log.note(f"ignored the breakpoint at {location}: {reason}")
        return
    debugger.set_trace(frame, **options)


def _has_terminal() -> bool:
    return Terminal(lambda: False).is_available


async def post_mortem(attempt: RunningAttempt, error: BaseException) -> None:
    """With `--pdb`, let the user inspect an exception from the step's function. Other steps keep running."""
    if os.environ.get(POST_MORTEM, "").lower() not in ("1", "true", "t", "yes", "y", "on") or not _has_terminal():
        return
    from bdb import BdbQuit

    from graft.worker.debugging.debugger import StepDebugger

    raised = error.exception if isinstance(error, StepFailure) else as_raised(error)
    if raised is not None:
        raised = first_error(raised)
    if raised is None or isinstance(raised, (Skip, BdbQuit)) or attempt.scope.cancel_called:
        return
    if (traceback := user_traceback(raised)) is not None and attempt.python_step is not None:
        title = attempt.redact(to_failure(raised, attempt.assignment.base, attempt.cause).title)
        debugger = StepDebugger(attempt, attempt.python_step, f"raised {title}")
        await trio.to_thread.run_sync(debugger.inspect, traceback, abandon_on_cancel=True)
