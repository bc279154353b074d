"""The resources that all attempts of a worker share, including their concurrency limit."""

from __future__ import annotations

import os
import sys
import threading
from typing import TYPE_CHECKING, Protocol

import trio

from graft.storage.blobs import BlobDirectory
from graft.worker.chunks import ChunkTimer
from graft.worker.code_provider import CodeProvider
from graft.worker.files.file_systems import FileSystems
from graft.worker.files.output_locks import OutputLocks
from graft.worker.hosts.run_directory import RunDirectory
from graft.worker.logs.store import LogStore
from graft.worker.logs.streams import OutputCapture, report_blocking_step
from graft.worker.processes.supervisor_client import SupervisorClient
from graft.worker.python.process_state import ProcessState
from graft.worker.python.watchdogs import GilContention, LoopWatchdog
from graft.worker.secrets import SecretResolver
from graft.worker.settings import WorkerSettings

if TYPE_CHECKING:
    from trio.abc import AsyncResource

    from graft.worker.hosts.pool import HostedWorker
    from graft.worker.kinds.http_client import HttpClient


class AttemptSlots:
    """A FIFO semaphore with an adjustable limit, which does not yield while a slot is free.

    Waiters are admitted one event loop iteration apart, so an immediate result can lower the limit before the next
    attempt starts.
    """

    def __init__(self, maximum: float) -> None:
        self._limit = self._maximum = maximum
        self._running = 0
        self._queue = trio.StrictFIFOLock()  # held by the first waiter
        self._next = trio.lowlevel.ParkingLot()

    def limit(self, count: float) -> None:
        self._limit = min(count, self._maximum)
        self._wake_next()

    async def __aenter__(self) -> None:
        if self._running >= self._limit or self._queue.locked():
            async with self._queue:
                while self._running >= self._limit:
                    await self._next.park()
        self._running += 1

    async def __aexit__(self, *_: object) -> None:
        self._running -= 1
        self._wake_next()

    def _wake_next(self) -> None:
        if self._queue.locked():
            self._next.unpark()


class Pausable(Protocol):
    def set_debugging(self, is_debugging: bool) -> None: ...


class WorkerResources:
    """A worker's shared resources. `background` runs the tasks that outlive an attempt."""

    is_inline = False  # true in a simulation, whose attempts have neither threads nor an event loop

    def __init__(
        self, settings: WorkerSettings, supervisor: SupervisorClient, background: trio.Nursery, code: CodeProvider
    ) -> None:
        self.settings = settings
        self.code = code
        self.pid = os.getpid()
        self.thread_id, self.trio_token = threading.get_ident(), trio.lowlevel.current_trio_token()
        self.supervisor = supervisor
        self.background = background
        self.chunk_timer = ChunkTimer(background)
        self.logs = LogStore(settings.log_dir)
        self.blobs = None if settings.file_dir is None else BlobDirectory(settings.file_dir)
        self.output_locks = OutputLocks(settings.file_dir, settings.lock_dir)
        self.secrets = SecretResolver(settings.secrets)
        self.output_capture = OutputCapture(settings, self.secrets.redact_all)
        self.process_state = ProcessState()
        self.run_directory = RunDirectory(self.process_state)
        self.watchdog = LoopWatchdog(report_blocking_step)
        self.gil_contention = GilContention()
        self.attempts: set[Pausable] = set()  # those that have started and not finished
        self.file_systems = FileSystems()
        self.thread_slots = trio.CapacityLimiter(settings.threads)
        self.process_slots = AttemptSlots(settings.process_limit)
        self.processes_running = 0
        self.grace_seconds = settings.stop_grace_ms / 1000
        self.hosts: HostedWorker | None = None  # created lazily, for `executor = "process"`
        self.isolated_slots = trio.CapacityLimiter(settings.isolated_limit)
        self.http_client: HttpClient | None = None  # created lazily
        self.http_client_lock = trio.Lock()
        self.coroutine_cache: AsyncResource | None = None  # the coroutines of async flows, from the first one on
        self.is_debugging_flows = False  # so their functions may take any time to yield
        self.seen_runs = set[tuple[str, int]]()  # (run id, generation) pairs that have run Python here

    async def close(self) -> None:
        if self.hosts is not None:  # first, because its task ignores cancellation
            await self.hosts.kill()
        if self.coroutine_cache is not None:
            await self.coroutine_cache.aclose()
        self.watchdog.close()
        self.output_capture.close()
        if "graft.worker.pools.ownership" in sys.modules:  # Otherwise no Python step has run, so there is no pool.
            from graft.worker.pools.ownership import close_pools

            await close_pools(self.supervisor)
        if self.http_client is not None:
            await self.http_client.close()
