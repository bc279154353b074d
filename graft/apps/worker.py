"""The worker of an app, which runs steps in a process that it does not own."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from attrs import evolve

from graft.apps.logs import copy_records
from graft.apps.process import BorrowedProcess, WorkerSpec
from graft.worker.python.current_step import running_step
from graft.worker.settings import WorkerSettings
from graft.worker.worker import Worker, open_worker


@asynccontextmanager
async def open_app_worker(spec: WorkerSpec, settings: WorkerSettings) -> AsyncIterator[Worker]:
    """Open the worker of an app. This runs under Trio, in a thread other than that of the app's own loop."""
    process = BorrowedProcess(spec)
    settings = evolve(settings, capture_print=False, threads=spec.max_steps)
    with copy_records(spec):
        async with open_worker(settings, process=process) as worker:
            try:
                yield worker
            finally:
                process.close()


def running_worker_spec() -> WorkerSpec | None:
    """Return the spec of the app's worker for which the calling thread or task is running a step, if any."""
    step = running_step()
    if step is None or step.is_finished or not isinstance(step.app_worker, WorkerSpec):
        return None
    return step.app_worker
