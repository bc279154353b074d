"""Ownership of process pools, which can outlive the step that starts their workers.

A pool's workers and threads belong to a `PoolOwner` instead of a step, so they survive that step. The step owns only
its jobs (see `jobs`), and the pools that no other step can use: those of its `with` blocks, and its joblib executor.
"""

from __future__ import annotations

import fcntl
import os
import tempfile
import weakref
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import Context
from functools import partial
from typing import Any, Final

import trio

from graft.worker.cache.accesses import observe_job, running
from graft.worker.logs.store import StepLog
from graft.worker.pools import jobs
from graft.worker.processes.hooks import processes_of
from graft.worker.processes.step_processes import LEFTOVER_GRACE_SECONDS, MAX_POLL_SECONDS
from graft.worker.processes.supervisor_client import SupervisorClient
from graft.worker.python.current_step import INIT_LOCK, PythonStep, current

SHUTDOWN_SECONDS: Final = 3.0  # for a library to shut down its pool, before the workers are killed
JOBS_RUNNING: Final = (
    "a job of this step is still running in a shared process pool, and stops when it returns to Python"
)

_owners: weakref.WeakKeyDictionary[Any, PoolOwner] = weakref.WeakKeyDictionary()  # by pool
_steps: dict[PythonStep, StepPools] = {}  # the running steps that have used a pool


class _DescriptorLog(StepLog):
    """A log for output whose step is unknown. `graft.worker.logs.streams` attributes it like any direct write."""

    def write(self, stream: str, data: bytes, source: str = "") -> None:
        os.write(1 if stream == "out" else 2, data)


class PoolOwner:
    """The owner of a pool's workers and threads, to which it appears as a step that does not finish."""

    def __init__(self, creator: PythonStep) -> None:
        self._creator = weakref.ref(creator)
        self.step = PythonStep(self, creator.supervisor, creator.run)
        self.step.variables = creator.variables

    @property
    def log(self) -> StepLog:
        """The log of the step that the caller works for. A fork knows only the steps that predate it."""
        step = self._creator()
        if jobs.running_token is not None:
            step = next((step for step, pools in _steps.items() if pools.token == jobs.running_token), None)
        return _DescriptorLog(None, 0) if step is None or step.is_finished else step.log

    def close(self) -> None:
        """Release the descriptors of a pool that has been garbage collected."""
        self.step.is_finished = True
        while self.step.pipes:
            os.close(self.step.pipes.popitem()[1].write_fd)
        if self.step.processes is not None:
            self.step.processes.close()


@contextmanager
def owned_by_pool(pool: Any, step: PythonStep) -> Iterator[None]:
    """Attribute the processes and threads that the block starts to `pool`."""
    with INIT_LOCK:
        if (owner := _owners.get(pool)) is None:
            owner = _owners[pool] = PoolOwner(step)
            weakref.finalize(pool, owner.close).atexit = False
    previous = current.set(owner.step)
    try:
        yield
    finally:
        current.reset(previous)


class StepPools:
    """One attempt's use of process pools."""

    def __init__(self, step: PythonStep) -> None:
        self._step = step
        self._descriptor, self.token = tempfile.mkstemp(prefix="graft-jobs-")
        self.scoped: weakref.WeakSet[Any] = weakref.WeakSet()  # the pools of its `with` blocks
        self.executors: set[Any] = set()  # its reusable loky executors
        self.globals: dict[tuple[str, str], Any] = {}  # its values of loky's singletons, by module and name

    def wrap(self, function: Callable[..., Any]) -> Callable[..., Any]:
        """Return a picklable equivalent of `function` that stops with the step."""
        if (observer := running.get(self._step)) is not None and observer.journal:
            function = partial(observe_job, [(observer.roots, observer.journal)], function)
        return partial(jobs.run_job, self.token, os.getpid(), function)

    async def release(self, grace_seconds: float) -> None:
        """Stop the step's jobs, and close the pools that are private to it."""
        try:
            with suppress(FileNotFoundError):
                os.unlink(self.token)
            async with trio.open_nursery() as nursery:
                for executor in tuple(self.executors):
                    nursery.start_soon(_shut_down, partial(_stop_executor, executor))
                with trio.move_on_after(grace_seconds):
                    # A blocking lock cannot be cancelled.
                    while self._has_running_jobs() or any(map(_owes_results, tuple(self.scoped))):  # noqa: ASYNC110
                        await trio.sleep(MAX_POLL_SECONDS)
                for pool in tuple(self.scoped):
                    nursery.start_soon(_close_pool, pool)
            if self._has_running_jobs():
                self._step.log.note(JOBS_RUNNING)
        finally:
            os.close(self._descriptor)
            del _steps[self._step]

    def _has_running_jobs(self) -> bool:
        try:
            fcntl.flock(self._descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
        fcntl.flock(self._descriptor, fcntl.LOCK_UN)
        return False


def pools_of(step: PythonStep) -> StepPools:
    """Return the pool state of a running step. It is released with the step's subprocesses."""
    with INIT_LOCK:
        if step not in _steps:
            _steps[step] = StepPools(step)
            processes_of(step).before_termination = _steps[step].release
        return _steps[step]


async def close_pools(supervisor: SupervisorClient) -> None:
    """Close the pools whose workers `supervisor` is about to kill."""
    for pool, owner in list(_owners.items()):
        if owner.step.supervisor is supervisor:
            await _close_pool(pool)


def _owes_results(pool: Any) -> bool:
    """Return whether a `multiprocessing.Pool` has results to deliver. If it is terminated, their reader hangs."""
    return getattr(pool, "_state", None) in ("RUN", "CLOSE") and bool(pool._cache)


async def _close_pool(pool: Any) -> None:
    # A `multiprocessing.Pool` replaces killed workers, and then deadlocks at exit on a lock that one of them held.
    if hasattr(pool, "terminate"):
        await _shut_down(pool.terminate)
    owner = _owners.pop(pool, None)
    if owner is not None and (processes := owner.step.processes) is not None:
        await processes.terminate(LEFTOVER_GRACE_SECONDS, is_abandoned=True)  # the library reaps them
        owner.step.supervisor.sweep(processes.tag)


def _stop_executor(executor: Any) -> None:
    """Shut down a loky executor. Idle workers exit normally, which flushes their output."""
    stop = getattr(executor, "terminate", executor.shutdown)  # joblib's also removes its memory maps
    stop(kill_workers=bool(executor._pending_work_items))


async def _shut_down(stop: Callable[[], object]) -> None:
    """Call a library's blocking shutdown function. It may fail if the step's thread is doing the same."""
    with trio.move_on_after(SHUTDOWN_SECONDS), suppress(Exception):
        await trio.to_thread.run_sync(Context().run, stop, abandon_on_cancel=True)
