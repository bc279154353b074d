"""Read-only access to the runs in a data directory, even while another process owns it."""

from __future__ import annotations

import heapq
import time
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Final

from attrs import evolve

from graft.api.protocol import OnMemberLost, ignore_lost
from graft.engine.commands import RULES
from graft.errors import GraftError, RunConflict
from graft.namespaces import DEFAULT_NAMESPACE, namespace_of
from graft.platform import LINUX
from graft.platform.wall_clock import now_ms
from graft.service.reader import StateReader
from graft.storage.lock import LOCK, read_lock_owner
from graft.use_cases.connections.data_directory import has_owner, has_scheduler, is_served, stopped_at
from graft.worker.processes.open_files import raise_file_limit

if TYPE_CHECKING:
    from graft.api.deployments import AppView, DeploymentView, ScheduleQuery, ScheduleView, WorkerView
    from graft.api.inspection import LogQuery, LogSlice
    from graft.api.logs import LogLine
    from graft.api.resources import NamedQueueView, QueueView
    from graft.api.runs import ArtifactView, EventView, StepProgress
    from graft.client import Client
    from graft.engine.records import Run
    from graft.service.carried_files.downloads import FinalFiles
    from graft.service.queries.history import RunReader

POLL_SECONDS: Final = 0.2
OWNER_TIMEOUT_SECONDS: Final = 2.0
NO_SCHEDULER: Final = "no scheduler is running; `graft deploy FLOW --detach` or `graft serve` starts one"
NO_LISTENER: Final = "nothing receives its deliveries; that needs `graft serve` with `web.listen`"


class StoredRuns(StateReader):
    """A `RunReader` that blocks instead of suspending. It calls `on_idle` before it sleeps between polls."""

    def __init__(
        self,
        data: str,
        history: RunReader,
        on_idle: Callable[[], None] = lambda: None,
        namespace: str = DEFAULT_NAMESPACE,
    ) -> None:
        super().__init__(history, now_ms, namespace)
        self._data, self._on_idle = data, on_idle
        # Outside Linux, a reader that outlives a killed owner blocks the next one: see `wait_for_write_lock`.
        self._owner = None if LINUX else read_lock_owner(Path(data, LOCK))

    def _stopped_at(self) -> int | None:
        stopped = stopped_at(self._data)
        return None if stopped is None else max(stopped, self._history.last_event_at())

    async def progress(self, run_id: str) -> Sequence[StepProgress]:
        """Query the owner, because heartbeats are not stored. Must not be called from an event loop."""
        if not self._is_active(run_id):
            return ()
        import trio

        return trio.run(query_progress, Path(self._data), self._stored(run_id))

    async def apps(self) -> Sequence[AppView]:
        stopped_at = self._stopped_at()
        apps = await super().apps()
        return apps if stopped_at is None else [_without_workers(app, stopped_at) for app in apps]

    async def queues(self) -> Sequence[QueueView]:
        queues = await super().queues()
        if self._stopped_at() is None:
            return queues
        return [evolve(queue, running=0, waiting=queue.waiting + queue.running) for queue in queues]

    async def named_queues(self) -> Sequence[NamedQueueView]:
        queues = await super().named_queues()
        return queues if self._stopped_at() is None else [evolve(queue, running=0) for queue in queues]

    async def workers(self) -> Sequence[WorkerView]:
        """Query the owner, because workers are not stored. Must not be called from an event loop."""
        import trio

        return trio.run(query_workers, self._data, self.namespace)

    async def schedules(self, flow: str = "", query: ScheduleQuery | None = None) -> Sequence[ScheduleView]:
        is_running = has_scheduler(self._data)
        return [evolve(schedule, has_scheduler=is_running) for schedule in await super().schedules(flow, query)]

    async def deployment(self, name: str, version: int = 0) -> DeploymentView:
        deployment = await super().deployment(name, version)
        triggers = (
            evolve(trigger, problem=trigger.problem or _missing_process(self._data, trigger.kind))
            for trigger in deployment.triggers
        )
        return evolve(deployment, triggers=tuple(triggers))

    async def file(self, sha256: str, offset: int = 0) -> AsyncGenerator[bytes]:
        from graft.storage.blobs import BlobDirectory
        from graft.storage.directory import FILES

        for chunk in BlobDirectory(Path(self._data) / FILES).read(sha256, offset):
            yield chunk

    async def final_files(self, run_id: str, *, with_withheld: bool = False) -> Sequence[ArtifactView]:
        """Must not be called from an event loop, and neither must `read_final_file`."""
        run = self._find_run(run_id)
        if not run.file_changes:
            return ()
        import trio

        return [file for file in trio.run(self._downloads.list_files, run) if with_withheld or not file.withheld]

    async def read_final_file(self, run_id: str, sha256: str, offset: int = 0) -> bytes:
        import trio

        return trio.run(self._downloads.read, self._find_run(run_id), sha256, offset)

    def _find_run(self, run_id: str) -> Run:
        run = self._history.view.run_by_id(self._stored_run(run_id))
        if run is None:
            raise self._history.view.unknown_run(f"there is no run {run_id}")
        return run

    @cached_property
    def _downloads(self) -> FinalFiles:
        from graft.service.carried_files.downloads import FinalFiles
        from graft.storage.blobs import BlobDirectory
        from graft.storage.directory import FILES

        return FinalFiles(self._history.view, BlobDirectory(Path(self._data) / FILES))

    async def watch(self, run_id: str, after: int = 0, *, brief: bool = False) -> AsyncGenerator[EventView]:
        while True:
            is_active = self._is_active(run_id)  # before the read, so that no event is missed
            for event in self._history.events(self._stored(run_id), after, brief=brief):
                after = event.seq
                yield self._local(event)
            if not is_active:
                return
            await self._sleep()

    async def logs(
        self, run_id: str, path: str | None = None, *, follow: bool = False, lost: OnMemberLost = ignore_lost
    ) -> AsyncGenerator[LogLine]:
        from graft.api.logs import ReplayFilter
        from graft.storage.blobs import BlobDirectory
        from graft.storage.directory import FILES, LOGS
        from graft.worker.logs.archive import archived_lines, decode_chunks
        from graft.worker.logs.store import LogStore

        run_id = self._stored(run_id)
        store = LogStore(Path(self._data) / LOGS)
        chunks, origin = decode_chunks(self._history.log_chunks(run_id)), store.origin()
        foreign = [chunk for chunk in chunks if chunk.origin != origin]
        archived = archived_lines(foreign, BlobDirectory(Path(self._data) / FILES), path)
        if not follow:
            raise_file_limit()  # merging logs by time opens one file per step
            lines = store.read(run_id, path)
            for line in filter(ReplayFilter().is_new, heapq.merge(archived, lines)) if foreign else lines:
                yield line
            return
        for line in filter(ReplayFilter().is_new, archived):
            yield line
        follower = store.follow(run_id, path)
        while True:
            is_active = self._is_active(run_id)
            batch = follower.poll()
            for line in batch:
                yield line
            if not batch:
                if not is_active:
                    return
                await self._sleep()

    async def log_slices(self, query: LogQuery) -> Sequence[LogSlice]:
        from graft.storage.blobs import BlobDirectory
        from graft.storage.directory import FILES, LOGS
        from graft.worker.logs.archive import decode_chunks
        from graft.worker.logs.slices import read_slice
        from graft.worker.logs.store import LogStore

        query = evolve(query, run_id=self._stored(query.run_id))
        store = LogStore(Path(self._data) / LOGS)
        chunks, origin = decode_chunks(self._history.log_chunks(query.run_id)), store.origin()
        foreign = [chunk for chunk in chunks if chunk.origin != origin]
        blobs = BlobDirectory(Path(self._data) / FILES)
        return [await self._run_blocking(lambda: read_slice(query, store, "", foreign, blobs))]

    async def _run_blocking(self, read: Callable[[], LogSlice]) -> LogSlice:
        return read()

    async def _wait_until(self, run_id: str, topic: int, is_ready: Callable[[], bool], seconds: float) -> None:
        deadline = time.monotonic() + seconds
        while True:
            is_active = self._is_active(run_id)  # before the check, so that nothing is missed
            if is_ready() or time.monotonic() >= deadline:
                return
            if not is_active:
                raise RunConflict(f"no process is running {run_id}", hint=f"`graft resume {run_id}` continues it")
            await self._sleep()

    async def _catch_up(self) -> None:
        """Outlast the interval at which the owner flushes its state."""
        await self._sleep()
        await self._sleep()

    def _is_active(self, run_id: str) -> bool:
        has_same_owner = self._owner is None or self._owner.is_alive()
        return not self.is_finished(run_id) and has_same_owner and has_owner(self._data)

    async def _sleep(self) -> None:
        self._on_idle()
        time.sleep(POLL_SECONDS)  # noqa: ASYNC251 - there is no event loop


def _missing_process(data: str, kind: str) -> str:
    """Return why the directory's owner, if there is one, fires no trigger of a kind, or else ""."""
    if kind == "webhook":
        return "" if is_served(data) else NO_LISTENER
    return "" if has_scheduler(data) else NO_SCHEDULER


def _without_workers(app: AppView, stopped_at: int) -> AppView:
    """Correct an app for the exit of the owner, which cannot record that its workers are no longer connected."""
    releases = tuple(evolve(release, max_steps=0, running_steps=0) for release in app.releases)
    vacant_since = (app.vacant_since or stopped_at) if app.current else None
    return evolve(app, releases=releases, vacant_since=vacant_since, waiting_release="")


@asynccontextmanager
async def open_owner(data: Path, namespace: str = DEFAULT_NAMESPACE) -> AsyncIterator[Client]:
    """Open a client for quick queries to the directory's owner. It does not retry."""
    from graft.client import Client
    from graft.storage.owner_socket import short_path

    with short_path(data) as path:
        async with Client(
            f"unix:{path}", patience_seconds=0.0, call_seconds=OWNER_TIMEOUT_SECONDS, namespace=namespace
        ) as client:
            yield client


def would_upgrade(data: str) -> bool:
    """Return whether opening an engine would lock out the earlier release that last wrote to a directory."""
    from graft.service.queries.history import open_history

    if has_owner(data):
        return False
    with open_history(Path(data)) as history:
        return history.view.meta().rules < RULES


async def query_deliveries(data: str, namespace: str, stored: DeploymentView) -> DeploymentView:
    """Add the webhook deliveries that the owner has in memory, unless it does not respond."""
    if not (stored.has_webhooks and has_owner(data)):
        return stored
    try:
        async with open_owner(Path(data), namespace) as owner:
            live = await owner.deployment(stored.summary.name)
    except GraftError:
        return stored
    if live.summary != stored.summary:
        return stored
    pairs = zip(stored.triggers, live.triggers, strict=True)
    return evolve(stored, triggers=tuple(evolve(new, problem=new.problem or old.problem) for old, new in pairs))


async def query_workers(data: str, namespace: str) -> Sequence[WorkerView]:
    """Return the workers that are connected to the owner, or none if it does not respond."""
    if not has_owner(data):
        return ()
    try:
        async with open_owner(Path(data), namespace) as owner:
            return await owner.workers()
    except GraftError:
        return ()


async def query_progress(data: Path, run_id: str) -> Sequence[StepProgress]:
    """Return the heartbeats that the owner has, or none if it does not respond."""
    try:
        async with open_owner(data, namespace_of(run_id)) as owner:
            return await owner.progress(run_id)
    except GraftError:
        return ()
