"""The `Executor` interface on top of a connection to the scheduler plugin."""

from __future__ import annotations

import sys
from collections.abc import AsyncIterator, Collection, Mapping
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Final

import trio
from attrs import evolve

from graft.executors.context import ExecutorContext
from graft.executors.dask import local_cluster
from graft.executors.dask.messages import WORKER_PYTHON, JobSpec, dask_resources, task_key, validate_result
from graft.executors.dask.settings import Settings, check, tls_files
from graft.executors.dask.store import SchedulerStore
from graft.executors.interface import Job, JobStatus, JobStore

if TYPE_CHECKING:
    from graft.executors.dask.connection import Connection

SECONDS_PER_KEY: Final = 0.001
MAX_BATCH_SECONDS: Final = 0.5
MAX_WAIT_SECONDS: Final = 30.0  # well below the request timeout


class DaskExecutor:
    """An executor for an existing cluster, or for the local one if the settings have no address."""

    poll_seconds = 0.05

    def __init__(self, connection: Connection, settings: Settings, context: ExecutorContext) -> None:
        is_local = not settings.address
        self.shared_filesystem = True if is_local else None  # None: each job finds out
        self.default_python = sys.executable if is_local else WORKER_PYTHON
        self.default_store: JobStore | str = (
            str(context.state_directory.absolute() / "store") if is_local else SchedulerStore(connection.request_sync)
        )
        self._connection = connection
        self._grace_seconds = context.stop_grace_seconds
        self._environment = local_cluster.base_environment(context.environ) if is_local else None
        self._seen_changes: dict[str, int] = {}  # by owner

    async def submit(self, job: Job) -> None:
        resources, secrets = dask_resources(job.resources), dict(job.secrets)
        spec = JobSpec(job.owner, job.key, job.command, resources, self._grace_seconds, secrets, self._environment)
        await self._connection.request("submit", spec)

    async def watch(self, owner: str, keys: Collection[str], wait_seconds: float) -> Mapping[str, JobStatus]:
        # Bound the request rate however many jobs change, and more so when the responses are large.
        batch_seconds = max(min(wait_seconds, self.poll_seconds), min(len(keys) * SECONDS_PER_KEY, MAX_BATCH_SECONDS))
        await trio.sleep(batch_seconds)
        seen, wait_seconds = self._seen_changes.get(owner, -1), min(wait_seconds - batch_seconds, MAX_WAIT_SECONDS)
        response = await self._connection.request("watch", owner, list(keys), seen, wait_seconds)
        self._seen_changes[owner], groups = validate_result(response, tuple[int, list[tuple[JobStatus, list[str]]]])
        return {key: evolve(status, job_id=task_key(key)) for status, group in groups for key in group}

    async def cancel(self, owner: str, keys: Collection[str]) -> None:
        await self._connection.request("cancel", owner, list(keys))

    async def reattach(self, owner: str) -> Collection[str]:
        return validate_result(await self._connection.request("reattach", owner), list[str])

    async def clean_up(self, owner: str, keys: Collection[str]) -> None:
        await self._connection.request("clean_up", owner, list(keys))


@asynccontextmanager
async def open_executor(settings: Settings, context: ExecutorContext) -> AsyncIterator[DaskExecutor]:
    """Open an executor, which connects on first use. Raises InvalidConfig."""
    connection = await trio.to_thread.run_sync(_open_connection, settings, context)
    try:
        yield DaskExecutor(connection, settings, context)
    finally:
        with trio.CancelScope(shield=True):
            await trio.to_thread.run_sync(connection.close)


def _open_connection(settings: Settings, context: ExecutorContext) -> Connection:
    check(settings, context)
    from graft.executors.dask.connection import Connection  # imports Dask

    async def locate() -> tuple[str, dict[str, str]]:
        if settings.address:
            return settings.scheduler_address, tls_files(settings, context)
        return await local_cluster.locate(settings, context)

    return Connection(locate)
