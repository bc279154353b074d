"""A member's connections to executors. Each is opened on first use, and stays open until the member stops."""

from __future__ import annotations

import logging
import os
from collections import defaultdict
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path
from typing import Final
from urllib.parse import quote

import trio
from attrs import Factory, define, field, frozen

from graft.dispatch.jobs.settings import JobSettings
from graft.executors.definitions import ExecutorDefinition, find_executor
from graft.executors.interface import Executor, JobRejected, JobStore
from graft.executors.jobs.stores import open_store
from graft.executors.jobs.transport import JobTransport
from graft.executors.tracking.driver import Tracker, open_tracker
from graft.executors.tracking.records import TrackerConfig
from graft.storage.blobs import BlobDirectory
from graft.utilities.exception_groups import unwrap_group
from graft.worker.logs.store import LogStore

STATE_DIRECTORY: Final = "executors"  # in the data directory
RUNNER_GRACE_SECONDS: Final = 3.0  # for the runner to kill a step that ignores SIGTERM, before it is killed itself
ENGINE_VARIABLES: Final = ("KUBE", "SLURM_CONF", "SBATCH_", "DASK_", "AWS_")
"""Prefixes of variables that select an engine or an account. Commands that differ in them share no connection."""

log = logging.getLogger("graft.executors")


@frozen
class Target:
    """A resolved executor, and the environment in which to connect to it."""

    definition: ExecutorDefinition
    environ: Mapping[str, str] = field(eq=False, repr=False)
    selectors: frozenset[tuple[str, str]] = field(repr=False)


@frozen(eq=False)
class ExecutorSession:
    """The jobs of one owner on one executor."""

    owner: str
    executor: Executor
    store: JobStore
    tracker: Tracker
    transport: JobTransport


@define
class _Connection:
    executor: Executor
    store: JobStore
    nursery: trio.Nursery
    sessions: dict[str, ExecutorSession] = Factory(dict)  # by owner


class ExecutorSessions:
    """A cache of connections, whose tasks run in `nursery`."""

    def __init__(self, settings: JobSettings, nursery: trio.Nursery) -> None:
        self._settings, self._nursery = settings, nursery
        self._connections: dict[Target, _Connection] = {}
        self._locks = defaultdict[Target, trio.Lock](trio.Lock)
        self._logs = LogStore(settings.worker.log_dir)
        self.on_closed: Callable[[list[ExecutorSession]], None] = lambda sessions: None

    def all(self) -> list[ExecutorSession]:
        return [session for connection in self._connections.values() for session in connection.sessions.values()]

    async def resolve(self, name: str, project: Path | None, environ: Mapping[str, str] = os.environ) -> Target:
        """Read an executor's settings. Raises InvalidConfig."""
        find = partial(find_executor, name, project=project, member=self._settings.executors, environ=environ)
        selectors = frozenset(item for item in environ.items() if item[0].startswith(ENGINE_VARIABLES))
        return Target(await trio.to_thread.run_sync(find), environ, selectors)

    async def get(self, target: Target, owner: str) -> ExecutorSession:
        """Return a session, connecting if necessary. Raises Unavailable, JobRejected or InvalidConfig."""
        if (connection := self._connections.get(target)) is not None and owner in connection.sessions:
            return connection.sessions[owner]
        async with self._locks[target]:
            if target not in self._connections:
                await self._nursery.start(self._connect, target)
            connection = self._connections[target]
            if owner not in connection.sessions:
                await connection.nursery.start(self._track, target.definition, connection, owner)
            return connection.sessions[owner]

    def close(self) -> None:
        """Let every executor exit its context. Nothing may use a session any more."""
        for connection in self._connections.values():
            connection.nursery.cancel_scope.cancel()

    async def _connect(self, target: Target, *, task_status: trio.TaskStatus[None]) -> None:  # noqa: ASYNC114 - not started by a context manager
        definition, settings = target.definition, self._settings
        directory = settings.directory.absolute() / STATE_DIRECTORY / quote(definition.name, safe="")
        await trio.Path(directory).mkdir(0o700, parents=True, exist_ok=True)
        grace_seconds = settings.worker.stop_grace_ms / 1000 + RUNNER_GRACE_SECONDS
        context = definition.context(directory, grace_seconds, target.environ)
        try:
            async with definition.open(context) as executor, trio.open_nursery() as nursery:
                store = await trio.to_thread.run_sync(_open_job_store, definition, executor)
                await trio.lowlevel.checkpoint_if_cancelled()
                self._connections[target] = _Connection(executor, store, nursery)
                task_status.started()
                await trio.sleep_forever()
        except Exception as error:
            if target not in self._connections:
                raise unwrap_group(error) from None
            log.exception("the executor %s failed", definition.name)  # a faulty plug-in must not stop the member
        finally:
            if (connection := self._connections.pop(target, None)) is not None:
                self.on_closed(list(connection.sessions.values()))

    async def _track(  # noqa: ASYNC114 - not started by a context manager
        self, definition: ExecutorDefinition, connection: _Connection, owner: str, *, task_status: trio.TaskStatus[None]
    ) -> None:
        common, executor, worker = definition.common, connection.executor, self._settings.worker
        config = TrackerConfig(
            common.max_jobs, common.confirm_timeout, common.pending_timeout, keeps_claims=self._settings.is_server
        )
        is_shared = common.shared_filesystem
        transport = JobTransport(
            connection.store,
            owner,
            self._logs,
            None if worker.file_dir is None else BlobDirectory(worker.file_dir),
            pass_environment=common.pass_environment,
            shared_filesystem=getattr(executor, "shared_filesystem", None) if is_shared is None else is_shared,
            stop_grace_ms=worker.stop_grace_ms,
        )
        async with open_tracker(executor, connection.store, owner, config) as tracker:
            await trio.lowlevel.checkpoint_if_cancelled()
            connection.sessions[owner] = ExecutorSession(owner, executor, connection.store, tracker, transport)
            task_status.started()
            await transport.run()


def _open_job_store(definition: ExecutorDefinition, executor: Executor) -> JobStore:
    store: str | JobStore = definition.common.store or getattr(executor, "default_store", "")
    if not store:
        raise JobRejected(f"set `store` in [executors.{definition.name}] to storage that Graft and its jobs share")
    return open_store(store) if isinstance(store, str) else store
