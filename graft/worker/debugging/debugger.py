"""pdb for a step: it prompts on the run's terminal, pauses the step's timeouts, and stays out of Graft's frames."""

from __future__ import annotations

import io
import pdb
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from opcode import opname
from types import FrameType, TracebackType
from typing import Any, Final

import trio

from graft.platform.terminal import Terminal
from graft.utilities.safe_text import one_line
from graft.worker.attempt import RunningAttempt
from graft.worker.logs.tracebacks import is_runtime_frame
from graft.worker.python.current_step import PythonStep, calling_step

STEPPING_SECONDS: Final = 1.0  # how long `next` may take before the terminal goes to others
SHOW_CURSOR: Final = "\x1b[?25h"


class StepDebugger(pdb.Pdb):
    """A debugger for one thread of `attempt`. `reason` completes the heading that names the step."""

    def __init__(self, attempt: RunningAttempt, step: PythonStep, reason: str) -> None:
        self._attempt, self._step = attempt, step
        self._heading = one_line(f"{attempt.assignment.path} (attempt {attempt.assignment.attempt}) {reason}")
        self._terminal = Terminal(lambda: step.is_finished or attempt.cancel_requested)
        self._release_timer: threading.Timer | None = None
        self._outermost: FrameType | None = None  # the step's function
        self._is_stepping = False
        stream: Any = _PromptStream(self._terminal, step)
        super().__init__(stdin=stream, stdout=stream, nosigint=True)
        step.is_debugged = True

    def inspect(self, traceback: TracebackType) -> None:
        """Run a post-mortem session."""
        self.reset()
        try:
            self.interaction(None, traceback)
        finally:
            self._release()

    def set_trace(self, frame: FrameType | None = None, **options: Any) -> None:
        outermost = frame
        while outermost is not None and outermost.f_back is not None and not is_runtime_frame(outermost.f_back):
            outermost = outermost.f_back
        self._outermost = outermost
        super().set_trace(frame, **options)

    def trace_dispatch(self, frame: FrameType, event: str, arg: Any) -> Any:
        """Trace only the step's own frames, and stop tracing when it returns: its thread then runs other code."""
        if self._step.is_finished:
            self._detach()
        elif calling_step() is self._step and not is_runtime_frame(frame):
            if event == "exception" and arg[0] is StopIteration and arg[2] is None:  # an `await` has completed
                return None
            trace = super().trace_dispatch(frame, event, arg)
            if event != "return" or frame is not self._outermost or _is_suspending(frame):
                return trace
            self._detach()
        return None

    def _detach(self) -> None:
        sys.settrace(None)
        self._release()

    def get_stack(self, f: FrameType | None, t: TracebackType | None) -> tuple[list[tuple[FrameType, int]], int]:
        stack, index = super().get_stack(f, t)
        callers = [entry for entry in stack[: index + 1] if not is_runtime_frame(entry[0])]
        frames = [frame for frame, _ in callers]
        callers = callers[frames.index(self._outermost) if self._outermost in frames else 0 :]
        return callers + stack[index + 1 :], len(callers) - 1

    def set_continue(self) -> None:
        self._is_stepping = False
        super().set_continue()

    def interaction(self, frame: FrameType | None, traceback: Any) -> None:
        self._cancel_release()
        with _timeouts_paused(self._attempt, blocks_loop=frame is not None and not self._step.is_in_thread):
            self._is_stepping = True
            if not self._terminal.is_acquired:
                self._terminal.acquire()  # if that fails, pdb reads end-of-file and quits
                self._terminal.write(f"{SHOW_CURSOR}\n{self._heading}\n")
            try:
                super().interaction(frame, traceback)
            finally:
                if self._is_stepping and not self.quitting:
                    self._release_timer = threading.Timer(STEPPING_SECONDS, self._terminal.release)
                    self._release_timer.start()
                else:
                    self._release()

    def _cancel_release(self) -> None:
        if self._release_timer is not None:
            self._release_timer.cancel()
            self._release_timer.join()

    def _release(self) -> None:
        self._cancel_release()
        self._terminal.release()


def _is_suspending(frame: FrameType) -> bool:
    """Return whether a `return` event is only an `await`."""
    return opname[frame.f_code.co_code[frame.f_lasti]] in ("YIELD_VALUE", "RESUME")


class _PromptStream(io.TextIOBase):
    """The terminal as pdb's stream. pdb makes it `sys.stdout` during a statement, when other steps may print too."""

    def __init__(self, terminal: Terminal, step: PythonStep) -> None:
        self._terminal, self._step = terminal, step

    def write(self, text: str) -> int:
        if calling_step() is self._step:
            self._terminal.write(text)
        elif sys.__stdout__ is not None:
            sys.__stdout__.write(text)
        return len(text)

    def readline(self, size: int | None = -1) -> str:  # type: ignore[override]
        return self._terminal.readline() if calling_step() is self._step else ""


@contextmanager
def _timeouts_paused(attempt: RunningAttempt, *, blocks_loop: bool) -> Iterator[None]:
    """Pause the timeout and heartbeat of `attempt`, or those of all attempts if the prompt blocks an event loop."""
    resources = attempt.resources
    on_loop = threading.get_ident() == resources.thread_id
    attempts = set(resources.attempts) if blocks_loop else {attempt}

    def apply(is_paused: bool) -> None:
        for paused in resources.attempts & attempts:
            paused.set_debugging(is_paused)

    def request(is_paused: bool) -> None:
        if on_loop:
            apply(is_paused)
        else:
            with suppress(trio.RunFinishedError):
                resources.trio_token.run_sync_soon(apply, is_paused)

    request(True)
    try:
        yield
    finally:
        request(False)
