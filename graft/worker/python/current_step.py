"""Attribution of running code to a Python step, for output capture and subprocess tracking.

Trio propagates context variables to its tasks and threads. Threads that a step starts itself do not inherit them, so
`graft.worker.processes.hooks` marks those.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Callable
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, Protocol, cast

from graft.plan.start_context import StoredContext
from graft.usercode import calling_step as library
from graft.usercode.calling_step import OWNER_ATTRIBUTE, StepRun, StepStarts
from graft.worker.python.step_threads import StepThreads

if TYPE_CHECKING:
    from graft.worker.assignment import Assignment
    from graft.worker.logs.descriptors import Pipe
    from graft.worker.logs.store import StepLog
    from graft.worker.processes.step_processes import StepProcesses
    from graft.worker.processes.supervisor_client import SupervisorClient
    from graft.worker.python.thread_slots import ThreadSlot


class HasLog(Protocol):
    @property
    def log(self) -> StepLog: ...


def run_of(assignment: Assignment) -> StepRun:
    """Return the run that an attempt belongs to."""
    return StepRun(assignment.run_id, assignment.run_started_ms, "" if assignment.app is None else assignment.app.app)


def starts_of(assignment: Assignment) -> StepStarts:
    """Return the empty record of an attempt's starts. The start time tells apart the runs that have had one id."""
    return StepStarts(f"{assignment.run_id} {assignment.run_started_ms} {assignment.idempotency_key}", {}, {})


class PythonStep:
    """The execution state of one attempt at a Python step."""

    def __init__(self, attempt: HasLog, supervisor: SupervisorClient, run: StepRun | None = None) -> None:
        self.attempt = attempt
        self.run = run
        self.pid = os.getpid()
        self.supervisor = supervisor
        self.pipes: dict[str, Pipe] = {}  # log pipes by stream
        self.processes: StepProcesses | None = None
        self.is_called = False  # its module has been imported
        self.shares_host = False  # its function was called in a host with `hosts = "shared"`
        self.app_worker: object = None  # the `graft.apps.process.WorkerSpec` of its worker, if an app runs it
        self.test_directory = ""  # the store of its run, under `app.testing()`
        self.start_context: StoredContext = ()  # for the runs that it starts
        self.note_run_wait: Callable[[bool], None] = lambda is_waiting: None  # see `RunningAttempt`
        self.starts: StepStarts | None = None  # set once its task is called
        self.is_repeat = False  # an earlier attempt at its step may have run
        self.is_debugged = False
        self.is_muted = False  # an async flow is replaying, so its output and log records are discarded
        self.is_finished = False  # the function has returned, or its thread was abandoned
        self.is_abandoned = False  # its thread was abandoned
        self.is_in_thread = False  # the function is currently running in a thread
        self.threads = StepThreads()  # that of the function, or those of `asyncio.to_thread`
        self.slot: ThreadSlot | None = None
        self.variables: list[bytes] = []  # `NAME=value`, added to the environment of its subprocesses
        self.arguments: dict[str, Any] = {}  # as the function received them; only if the step is cached
        self.stop_observing: Callable[[], None] = lambda: None  # see `graft.worker.cache.retained_reads`
        self.keep_variable: Callable[[bytes, bytes | None, str], None] | None = None  # see `ProcessState`

    @property
    def log(self) -> StepLog:
        """The step's log, opened on first use."""
        return self.attempt.log


INIT_LOCK = threading.RLock()
"""The lock for lazy initialization of step resources. It is also held across `fork`, so that the child cannot inherit
it locked by another thread.
"""

# The worker's view of these has the whole step, since it stores nothing but a `PythonStep` in them.
current = cast("ContextVar[PythonStep | None]", library.current)
running_step = cast("Callable[[], PythonStep | None]", library.running_step)
thread_owner = cast("Callable[[], PythonStep | None]", library.thread_owner)


def calling_step() -> PythonStep | None:
    """Return the step for which a hook acts: the running one, or else the owner of this thread.

    The hooks that another worker has installed in this process must leave the steps of an app alone.
    """
    step = running_step() or thread_owner()
    return step if step is not None and step.app_worker is None else None


def call_for_step(step: PythonStep, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    """Make `step` the owner of this pool thread, and call `function`."""
    setattr(threading.current_thread(), OWNER_ATTRIBUTE, step)
    return function(*args, **kwargs)


def mark_thread(thread: threading.Thread) -> None:
    """Record the current step as the owner of `thread`."""
    step = calling_step()
    if step is not None:
        setattr(thread, OWNER_ATTRIBUTE, step)
