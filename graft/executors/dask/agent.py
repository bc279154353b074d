"""The agent, which runs jobs on a Dask worker.

The first task starts it, as a Trio thread that lives as long as the worker. Each task then blocks its Dask thread until
its job has finished, so that Dask's accounting of threads and resources stays correct.
"""

from __future__ import annotations

import asyncio
import os
import signal
import tempfile
import threading
from concurrent.futures import Future
from contextlib import closing, suppress
from typing import Any, Final

import attrs
import msgspec
import psutil
import trio
from distributed import get_worker

from graft.executors.dask.messages import PROTOCOL, JobSpec, envelope, send_request
from graft.executors.dask.runners import Runner, RunnerPool
from graft.executors.dask.store import SOCKET_VARIABLE
from graft.executors.interface import JobStatus
from graft.plan.error_types import JOB_FAILED, JOB_REJECTED, OUT_OF_MEMORY, PREEMPTED
from graft.platform.limits import kernel_kills
from graft.worker.processes.supervisor_client import SpawnFailed, SupervisorLost, open_supervisor

CHECK_SECONDS: Final = 0.5
MAX_SOCKET_DIRECTORY: Final = 70  # a socket's whole path is limited to about 100 bytes
_START_LOCK = threading.Lock()


def exceeds(pid: int, limit_bytes: int) -> bool:
    """Return whether a process and its descendants use more memory than the limit.

    Dask measures only the worker's own process, not its subprocesses.
    """
    with suppress(psutil.Error):  # one has just exited; the next check will do
        root = psutil.Process(pid)
        tree = [process for process in (root, *root.children(recursive=True)) if process.status() != "zombie"]
        if sum(process.memory_info().rss for process in tree) > limit_bytes:
            # This is slower, but does not count the pages that forks share repeatedly.
            usages = [process.memory_full_info() for process in tree]
            return bool(sum(getattr(usage, "pss", usage.uss) for usage in usages) > limit_bytes)
    return False


def run_task(key: str, protocol: str, epoch: str) -> None:
    """Run a job in a Dask task, unless it has been cancelled or started before."""
    if protocol != PROTOCOL:
        raise ImportError(f"it uses the protocol {PROTOCOL}, but the scheduler uses {protocol}")
    worker = get_worker()
    with _START_LOCK:
        if PROTOCOL not in worker.extensions:
            worker.extensions[PROTOCOL] = Agent(worker, epoch)
    worker.extensions[PROTOCOL].run_job(key)


class Agent:
    """A worker extension. Dask calls `close` when the worker shuts down or loses its scheduler."""

    def __init__(self, worker: Any, epoch: str) -> None:
        self._worker = worker
        self._address = worker.contact_address  # as the scheduler knows it
        self._epoch = epoch
        self._loop = worker.loop.asyncio_loop
        self._stop_requests: dict[str, trio.Event] = {}
        self._busy = list[Runner]()
        self._closing = trio.Event()
        started = Future[tuple[trio.lowlevel.TrioToken, RunnerPool]]()
        self._thread = threading.Thread(target=trio.run, args=(self._serve, started), name="graft-agent", daemon=True)
        self._thread.start()
        self._token, self._pool = started.result()
        worker.stream_handlers[PROTOCOL] = self._cancel

    def run_job(self, key: str) -> None:
        """Run a job and report its status. Call it in a task's thread."""
        stop = self._stop_requests[key] = trio.Event()  # a cancellation can overtake the response below
        try:
            request = send_request(self._worker.scheduler, self._epoch, "start_job", key, self._address)
            if (fields := asyncio.run_coroutine_threadsafe(request, self._loop).result()) is None:
                return
            try:
                status = trio.from_thread.run(self._run, msgspec.convert(fields, JobSpec), stop, trio_token=self._token)
            except trio.RunFinishedError:
                status = self._preempted()
            message = {"op": PROTOCOL, "key": key, "result": attrs.asdict(status)}
            self._loop.call_soon_threadsafe(self._worker.batched_send, message)
        finally:
            del self._stop_requests[key]

    async def close(self) -> None:
        """Kill all jobs. Runs under asyncio."""
        with suppress(trio.RunFinishedError):
            self._token.run_sync_soon(self._closing.set)
        await asyncio.to_thread(self._thread.join)

    def _cancel(self, key: str) -> None:
        if (stop := self._stop_requests.get(key)) is not None:
            with suppress(trio.RunFinishedError):
                self._token.run_sync_soon(stop.set)

    async def _serve(self, started: Future[tuple[trio.lowlevel.TrioToken, RunnerPool]]) -> None:
        scratch = self._worker.local_directory
        parent = scratch if len(os.fsencode(scratch)) <= MAX_SOCKET_DIRECTORY else "/tmp"
        try:
            with tempfile.TemporaryDirectory(prefix="graft-", dir=parent, ignore_cleanup_errors=True) as private:
                path = f"{private}/store"
                listening = asyncio.run_coroutine_threadsafe(asyncio.start_unix_server(self._relay, path), self._loop)
                server = await trio.to_thread.run_sync(listening.result)
                async with open_supervisor() as supervisor:
                    pool = RunnerPool(supervisor, scratch, {SOCKET_VARIABLE: path})
                    started.set_result((trio.lowlevel.current_trio_token(), pool))
                    await self._maintain(pool)
                self._loop.call_soon_threadsafe(server.close)
        except Exception as error:
            if started.done():
                raise
            started.set_exception(error)

    async def _maintain(self, pool: RunnerPool) -> None:
        while not self._closing.is_set():
            with trio.move_on_after(CHECK_SECONDS):
                await self._closing.wait()
            await pool.trim(self._worker.state.nthreads)
        for runner in list(self._busy):
            await runner.process.close()
        await pool.trim(0)

    async def _relay(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Forward a runner's store request to the scheduler, under asyncio. On failure, send no response."""
        with closing(writer), suppress(OSError, ValueError):
            request = envelope((self._epoch, *msgspec.msgpack.decode(await reader.read())))
            writer.write(await getattr(self._worker.scheduler, PROTOCOL)(request=request) or b"")

    async def _run(self, spec: JobSpec, stop: trio.Event) -> JobStatus:
        if self._closing.is_set():
            return self._preempted()
        try:
            runner = await self._pool.acquire(spec)
        except (SpawnFailed, SupervisorLost, OSError) as error:
            reason = f"cannot start {spec.command[0]} on the Dask worker {self._address}: {error}"
            return JobStatus("finished", "", reason, JOB_REJECTED)
        self._busy.append(runner)
        status = await self._supervise(runner, spec, stop)
        await self._pool.release(runner, is_healthy=status == JobStatus("finished", exit_code=0))
        self._busy.remove(runner)
        return status

    async def _supervise(self, runner: Runner, spec: JobSpec, stop: trio.Event) -> JobStatus:
        kills_before = kernel_kills()
        over_limit = trio.Event()
        exit_code = None
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._stop_when_due, runner, spec, stop, over_limit)
            with suppress(SupervisorLost):
                exit_code = await runner.run(spec)
            nursery.cancel_scope.cancel()
        worker = f"the Dask worker {self._address}"
        if over_limit.is_set():
            limit = f"{self._worker.memory_manager.memory_limit >> 20:,} MiB"
            return JobStatus("finished", "", f"exceeded the {limit} memory limit of {worker}", OUT_OF_MEMORY, exit_code)
        if stop.is_set():
            return JobStatus("finished", reason="cancelled", exit_code=exit_code)
        if exit_code == 0:
            return JobStatus("finished", exit_code=0)
        if self._closing.is_set() or await runner.process.was_signalled(0):
            return self._preempted()
        if exit_code in (-signal.SIGKILL, 128 + signal.SIGKILL) and kernel_kills() > kills_before:
            return JobStatus("finished", "", f"{worker} ran out of memory", OUT_OF_MEMORY, exit_code)
        return JobStatus("finished", "", runner.last_error(spec.secrets), JOB_FAILED, exit_code)

    async def _stop_when_due(self, runner: Runner, spec: JobSpec, stop: trio.Event, over_limit: trio.Event) -> None:
        limit, pid = self._worker.memory_manager.memory_limit, runner.process.pid
        while not stop.is_set() and not over_limit.is_set():
            with trio.move_on_after(CHECK_SECONDS):
                await stop.wait()
            if limit and pid and not stop.is_set() and await trio.to_thread.run_sync(exceeds, pid, limit):
                over_limit.set()
        await runner.process.close(None if over_limit.is_set() else spec.grace_seconds)

    def _preempted(self) -> JobStatus:
        return JobStatus("finished", "", f"the Dask worker {self._address} shut down", PREEMPTED)
