"""Trials of async flows in this process, for `graft check MODULE:APP --live` and `graft replay`.

The process does not attach as a worker. It reads each history like any client (`graft.service.queries.replays`), and
gives it to a private worker as a trial. So it registers no release, and nothing that it computes is recorded. The
worker only ever gets the functions of flows, and stops them before they change anything.
"""

from __future__ import annotations

import itertools
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractContextManager, asynccontextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING, NamedTuple

import trio
from attrs import evolve

from graft.api.inspection import TrialInput
from graft.apps.process import WorkerSpec
from graft.apps.worker import open_app_worker
from graft.engine.records import NONE
from graft.expressions import ProgramCache
from graft.plan.actions import PythonAction
from graft.plan.apps import AppRelease
from graft.plan.calls import JOURNAL
from graft.plan.codec import decode_node
from graft.plan.spilled import MAX_JSON_BYTES, decode_stored
from graft.storage.blobs import BlobDirectory
from graft.use_cases.flows.values import download_blob
from graft.worker.assignment import Assignment, Outcome
from graft.worker.page_requests import follow_pages
from graft.worker.settings import WorkerSettings
from graft.worker.worker import Worker, open_worker

if TYPE_CHECKING:
    from graft.api.protocol import RunReader


class FlowFiles(NamedTuple):
    """The code of a flow outside any app. A `target` replaces the function and the directory that a run has stored."""

    directory: Path
    target: str = ""


Code = WorkerSpec | FlowFiles
OpenReader = Callable[[], AbstractContextManager["RunReader"]]


@asynccontextmanager
async def open_trials(code: Code, open_reader: OpenReader) -> AsyncIterator[Trials]:
    """Open the private worker, with a temporary directory for copies of large values."""
    with TemporaryDirectory(prefix="graft-check-") as directory:
        blobs = BlobDirectory(Path(directory, "files"))
        settings = WorkerSettings(file_dir=blobs.directory, capture_print=False)
        async with open_app_worker(code, settings) if isinstance(code, WorkerSpec) else open_worker(settings) as worker:
            yield Trials(code, worker, open_reader, blobs)


class Trials:
    """The trials of one command."""

    def __init__(self, code: Code, worker: Worker, open_reader: OpenReader, blobs: BlobDirectory) -> None:
        self.worker = worker
        self.blobs = blobs
        self._code = code
        self._open_reader = open_reader
        # The numbers by which the worker tells trials apart.
        self._numbers = itertools.count(1)

    async def replay(self, read_page: Callable[[int], Awaitable[TrialInput]]) -> Outcome:
        """Replay one async flow. `read_page` takes the index at which a page of its history starts."""
        number = next(self._numbers)

        async def activate(start: int) -> Outcome:
            return await self._run_with_values(self._assignment(number, await read_page(start)))

        return await follow_pages(activate)

    def _assignment(self, number: int, trial: TrialInput) -> Assignment:
        variables = decode_stored(trial.variables)
        page = variables[JOURNAL]
        page["is_rehearsal"] = True
        code = self._code
        node = decode_node(trial.function.node)
        base = Path(trial.function.directory)
        if isinstance(code, FlowFiles):
            assert isinstance(node.action, PythonAction)
            node = evolve(node, action=evolve(node.action, target=code.target or node.action.target))
            base = code.directory if code.target else code.directory / base
        return Assignment(
            run_id=page["run_id"],
            key=(number, 0, NONE),
            token=1,
            attempt=1,
            path=trial.function.path,
            node=node,
            lookup=variables.__getitem__,
            secrets={},
            base=base,
            idempotency_key="",
            programs=ProgramCache(),
            max_result_bytes=MAX_JSON_BYTES,
            hidden=frozenset(trial.hidden),
            is_check=True,
            may_spill=True,
            app=AppRelease(code.app, code.release) if isinstance(code, WorkerSpec) else None,
            flow=page["flow"],
        )

    async def _run_with_values(self, assignment: Assignment) -> Outcome:
        """Run an activation, and again after copying each large value that it lacks. Its coroutine continues."""
        sender, receiver = trio.open_memory_channel[Outcome](1)
        copied: set[str] = set()
        while True:
            self.worker.start(assignment, lambda _, outcome: sender.send_nowait(outcome))
            outcome = await receiver.receive()
            if not outcome.lacks or outcome.lacks in copied:
                return outcome
            copied.add(outcome.lacks)
            with self._open_reader() as reader:
                await download_blob(reader, outcome.lacks, self.blobs)
