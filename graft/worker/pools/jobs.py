"""Interruptible jobs. This module runs in the workers of process pools, so it imports very little.

Killing a worker would break its pool for every step that shares it. Instead, a step has a *token* file, which it
deletes when it finishes. A worker does not start a job whose token is gone, and interrupts a running one with a signal.
It holds a shared lock on the token meanwhile, so the step can tell when all its jobs have stopped.
"""

from __future__ import annotations

import fcntl
import functools
import os
import signal
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

from graft.platform.processes import start_time

POLL_SECONDS: Final = 0.1
INTERRUPT: Final = signal.SIGURG  # ignored by default, and hardly ever used
STOPPED: Final = "the step that submitted this job has stopped"

running_token: str | None = None
"""The token of the job that this worker is running."""


class _Interrupted(BaseException):
    """The step has stopped. A job's `except Exception` must not catch this."""


def run_job(token: str, graft_pid: int, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    """Call `function` for as long as `token` exists. Raises RuntimeError once it is gone."""
    global running_token
    _start_watcher(graft_pid)
    try:
        descriptor = os.open(token, os.O_RDONLY)
    except FileNotFoundError:
        raise RuntimeError(STOPPED) from None
    try:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_SH)
            running_token = token
            _interrupt_if_stopped()
            return function(*args, **kwargs)
        finally:
            running_token = None
    except _Interrupted:
        raise RuntimeError(STOPPED) from None  # `multiprocessing.Pool` survives only an `Exception`
    finally:
        with suppress(OSError, ValueError, AttributeError):
            sys.stdout.flush()  # while the step is still there to receive it
        os.close(descriptor)


def _is_stopped() -> bool:
    token = running_token
    return token is not None and not os.path.exists(token)


def _interrupt_if_stopped(*_: object) -> None:
    global running_token
    if _is_stopped():
        running_token = None  # let the job's cleanup run undisturbed
        raise _Interrupted


@functools.cache
def _start_watcher(graft_pid: int) -> None:
    signal.signal(INTERRUPT, _interrupt_if_stopped)
    threading.Thread(target=_watch, args=(graft_pid, threading.get_ident()), name="graft jobs", daemon=True).start()


def _watch(graft_pid: int, job_thread: int) -> None:
    """Interrupt stopped jobs, and exit with Graft: the supervisor does not know workers that predate the first step."""
    started = start_time(graft_pid)
    while started and start_time(graft_pid) == started:
        if _is_stopped():
            signal.pthread_kill(job_thread, INTERRUPT)
        time.sleep(POLL_SECONDS)
    os.kill(os.getpid(), signal.SIGKILL)
