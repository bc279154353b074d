"""Comparison of runs with deployed files, for a server that must stay responsive.

The comparison unpacks a bundle, and hashes and parses its files. It is a coroutine only because it also reads the run.
So it runs in a thread, whose reads go back to the event loop. It never imports user code, since this process may be a
member.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator, Callable, Coroutine
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, cast

import trio

from graft.api.operations import Upgrade
from graft.api.protocol import RunReader
from graft.api.repairs import StaleCheck
from graft.api.runs import RunView
from graft.use_cases.explanations.deployment_changes import read_file
from graft.use_cases.repairs.planner import Planner
from graft.use_cases.repairs.stale_steps import StaleSteps
from graft.utilities.coroutines import run_sync


@asynccontextmanager
async def open_planner(check: StaleCheck) -> AsyncIterator[Planner]:
    """Yield a planner that compares one run at a time, and unpacks each version once."""
    scratch = TemporaryDirectory(prefix="graft-")
    try:
        yield _ThreadedPlanner(check, Path(scratch.name))
    finally:
        with trio.CancelScope(shield=True):
            await trio.to_thread.run_sync(scratch.cleanup)


class _ThreadedPlanner(Planner):
    def __init__(self, check: StaleCheck, scratch: Path) -> None:
        super().__init__(check, scratch, may_import=False)
        self._limiter = trio.CapacityLimiter(1)

    async def _compare(self, reader: RunReader, run: RunView, upgrade: Upgrade) -> StaleSteps:
        compare = partial(super()._compare, cast("RunReader", _BlockingReader(reader)), run, upgrade)
        return await trio.to_thread.run_sync(lambda: run_sync(compare()), limiter=self._limiter)


class _BlockingReader:
    """A reader for a worker thread. Its methods block instead of suspending."""

    def __init__(self, reader: RunReader) -> None:
        self._reader = reader

    def __getattr__(self, name: str) -> Callable[..., Coroutine[Any, Any, Any]]:
        async def call(*arguments: Any, **options: Any) -> Any:
            return trio.from_thread.run(partial(getattr(self._reader, name), *arguments, **options))

        return call

    async def file(self, sha256: str) -> AsyncGenerator[bytes]:
        yield trio.from_thread.run(read_file, self._reader, sha256)
