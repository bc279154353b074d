"""The step that the calling code belongs to, as the library sees it.

A start behaves differently inside a step, so every caller checks for one. Only a worker sets it (see
`graft.worker.python.current_step`), and a process that runs no steps does not have to import the worker to find none.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from typing import Final, NamedTuple, Protocol

from graft.plan.start_context import StoredContext

OWNER_ATTRIBUTE: Final = "_graft_step"  # of a thread that a step has started


class StepRun(NamedTuple):
    """The run that a step belongs to."""

    id: str  # with its namespace
    started_ms: int
    app: str  # the name of its app, or ""


class StepStarts(NamedTuple):
    """The starts of `once` tasks that one attempt has made. See `graft.sdk.step_starts`."""

    # A text that all attempts of the step have in common with each other, and with no other step.
    step: str
    # For each task and its arguments, a counter of the starts.
    counters: dict[str, Iterator[int]]
    # The ids of batched calls, by their drawn ids, so that repeating the rest of a batch is no further start.
    batched_ids: dict[str, str]


class CallingAttempt(Protocol):
    """The part of a worker's attempt that a forwarder of tasks sets."""

    is_result_unstorable: bool


class CallingStep(Protocol):
    """The fields of the worker's `PythonStep` that the library uses. They are documented there."""

    run: StepRun | None
    test_directory: str
    start_context: StoredContext
    note_run_wait: Callable[[bool], None]
    starts: StepStarts | None
    is_repeat: bool
    is_finished: bool
    is_abandoned: bool
    is_muted: bool

    @property
    def attempt(self) -> CallingAttempt: ...


current: Final[ContextVar[CallingStep | None]] = ContextVar("graft_step", default=None)
simulated_starts: Final[ContextVar[StepStarts | None]] = ContextVar("graft_simulated_starts", default=None)
"""The `starts` of a step in a simulation, which has no `CallingStep`."""


def running_step() -> CallingStep | None:
    """Return the step that the calling code belongs to, or None."""
    return current.get()


def thread_owner() -> CallingStep | None:
    """Return the step that started this thread. It may have finished, since steps can share a thread pool."""
    return getattr(threading.current_thread(), OWNER_ATTRIBUTE, None)


def calling_run() -> StepRun | None:
    """Return the run of the step that the calling code belongs to, also in a thread that the step has started."""
    if (step := running_step()) is not None:
        return step.run
    # After its owner has finished, the thread of a pool may work for any code in this process.
    owner = thread_owner()
    return None if owner is None or owner.is_finished else owner.run
