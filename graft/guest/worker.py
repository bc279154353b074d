"""The worker of an app, which runs steps in a process that it does not own."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from pathlib import Path

import trio
from attrs import evolve, frozen

from graft.guest.invocation import AroundStep
from graft.guest.logs import copy_records
from graft.guest.process import GuestProcess
from graft.worker.python.current_step import running_step
from graft.worker.settings import WorkerSettings
from graft.worker.worker import Worker, open_worker
from graft_dsl.python.steps import FlowFunction


@frozen
class Guest:
    """A release of an app, and how its steps run in this process."""

    app: str
    release: str
    flows: Mapping[str, FlowFunction]  # by name
    directory: Path  # against which commands and relative paths resolve
    loop: asyncio.AbstractEventLoop | trio.lowlevel.TrioToken | None = None  # None starts a background asyncio loop
    around_step: Sequence[AroundStep] = ()  # the outermost first
    max_steps: int = 64  # concurrent steps, apart from the functions of flows
    is_guarded: bool = False  # refuse I/O in the functions of flows, with hooks that cannot be removed


@asynccontextmanager
async def open_guest_worker(guest: Guest, settings: WorkerSettings) -> AsyncIterator[Worker]:
    """Open the worker of an app. This runs under Trio, in a thread other than that of the app's own loop."""
    process = GuestProcess(guest)
    settings = evolve(settings, capture_print=False, threads=guest.max_steps)
    with copy_records(guest):
        async with open_worker(settings, process=process) as worker:
            try:
                yield worker
            finally:
                process.close()


def running_guest() -> Guest | None:
    """Return the app whose step or flow function the calling thread or task is running, if any."""
    step = running_step()
    if step is None or step.is_finished or not isinstance(step.guest, Guest):
        return None
    return step.guest
