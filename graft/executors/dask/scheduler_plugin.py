"""The scheduler plugin, which owns the jobs and the default job store.

It runs in the scheduler's asyncio loop, so each method that does not await is atomic. Its own Dask client holds the
futures. Tasks carry only a job's key: the command and secrets go to the first worker that calls `start_job`.
"""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import math
import time
from collections import defaultdict
from collections.abc import Callable
from typing import Any, Final

import cloudpickle  # type: ignore[import-untyped]
import msgspec
from attrs import define, field
from distributed import Client, SchedulerPlugin, Security
from distributed.protocol.serialize import deserialize

from graft.executors.dask.messages import CPU, MEMORY, PROTOCOL, JobSpec, task_key
from graft.executors.dask.store import StoredObjects
from graft.executors.interface import JobRejected, JobStatus
from graft.plan.error_types import JOB_FAILED, JOB_REJECTED, PREEMPTED, UNSCHEDULABLE

SILENCE_SECONDS: Final = 15.0  # more than Dask's heartbeat interval, less than its TCP timeout
KILL_SECONDS: Final = 2.0  # for the jobs of a disconnected worker to be killed
BATCH_SECONDS: Final = 0.01
BUSY_BATCH_SECONDS: Final = 0.1  # new tasks would queue anyway
UNLIMITED: Final = 1 << 52
PENDING: Final = JobStatus("pending", reason="waiting for a free Dask worker")
Resources = tuple[tuple[str, int], ...]


@define
class JobRecord:
    """A job. It has its `spec` exactly while it is pending, and a `worker` once it has started."""

    owner: str
    key: str
    status: JobStatus
    spec: JobSpec | None = None
    resources: Resources = ()
    future: Any = None
    worker: Any = None


@define
class Changes:
    """The number of status changes among one owner's jobs, and an event for the next."""

    count: int = 0
    event: asyncio.Event = field(factory=asyncio.Event)


class _SchedulerSecurity(Security):
    """Credentials for a client inside the scheduler, which may have no client certificate."""

    def __init__(self, scheduler: Any) -> None:
        super().__init__()  # type: ignore[no-untyped-call]
        self._scheduler = scheduler

    def get_connection_args(self, role: str) -> Any:
        return self._scheduler.connection_args


def _task_function() -> Callable[..., None]:
    """Return a closure, which is pickled by value. A worker that cannot unpickle a task would shut down."""

    def graft_job(key: str, protocol: str, epoch: str) -> None:
        from graft.executors.dask.agent import run_task

        run_task(key, protocol, epoch)

    return graft_job


class JobsPlugin(SchedulerPlugin):
    """The jobs of every Graft process that uses this scheduler."""

    def __init__(self, scheduler: Any, client: Any) -> None:
        self.scheduler = scheduler
        self.client = client
        self.jobs: dict[str, JobRecord] = {}  # by task key
        store = StoredObjects()
        self.used_at = time.monotonic()
        self._changes = defaultdict[str, Changes](Changes)
        self._batch: list[JobRecord] = []
        self._declarations = set[asyncio.Task[None]]()
        methods: list[Callable[..., Any]] = [self.submit, self.watch, self.cancel, self.reattach, self.clean_up]
        methods += [self.start_job, store.put, store.claim, store.claim_and_get, store.get, store.names, store.remove]
        self._methods = {method.__name__: method for method in methods}

    async def handle(self, request: Any) -> Any:
        """Respond to a request, or return None if it was meant for another scheduler."""
        epoch, method, arguments = msgspec.msgpack.decode(deserialize(request.header, request.frames))
        if epoch != self.scheduler.id:
            return None
        self.used_at = time.monotonic()
        try:
            result = self._methods[method](*arguments)
            return msgspec.msgpack.encode(("ok", await result if inspect.iscoroutine(result) else result))
        except JobRejected as error:
            return msgspec.msgpack.encode(("rejected", str(error)))

    # Requests from Graft

    def submit(self, fields: dict[str, Any]) -> None:
        spec = msgspec.convert(fields, JobSpec)
        if task_key(spec.key) in self.jobs:
            return
        job = JobRecord(spec.owner, spec.key, PENDING, spec, tuple(spec.resources.items()))
        self.jobs[task_key(job.key)] = job
        if not self._batch:
            delay_seconds = BUSY_BATCH_SECONDS if self.scheduler.queued else BATCH_SECONDS
            asyncio.get_running_loop().call_later(delay_seconds, self._submit_batch)
        self._batch.append(job)
        self._notify(job.owner)

    async def watch(self, owner: str, keys: list[str], seen: int, wait_seconds: float) -> object:
        """Wait unless there are more changes than `seen`. Return their count, and the keys grouped by status."""
        changes = self._changes[owner]
        if changes.count == seen and wait_seconds > 0:
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(changes.event.wait(), wait_seconds)
        pending, others = defaultdict[Resources, list[str]](list), defaultdict[JobStatus, list[str]](list)
        for job in self._find(owner, keys):
            (pending[job.resources] if job.status is PENDING else others[job.status]).append(job.key)
        explained = [(self._explain_pending(resources), group) for resources, group in pending.items()]
        return changes.count, [*others.items(), *explained]

    def cancel(self, owner: str, keys: list[str]) -> None:
        for job in self._find(owner, keys):
            if job.status is PENDING:
                self._update(job, JobStatus("finished", reason="cancelled before it started"))
            elif job.status.state == "unknown":  # beyond our reach for good; absence confirms nothing either
                self.jobs.pop(task_key(job.key), None)
            elif job.status.state == "running" and job.worker.address in self.scheduler.stream_comms:
                self.scheduler.worker_send(job.worker.address, {"op": PROTOCOL, "key": job.key})

    def reattach(self, owner: str) -> list[str]:
        return [job.key for job in self.jobs.values() if job.owner == owner]

    def clean_up(self, owner: str, keys: list[str]) -> None:
        self.cancel(owner, keys)
        for job in self._find(owner, keys):
            self.jobs.pop(task_key(job.key), None)
        if not any(job.owner == owner for job in self.jobs.values()):
            self._notify(owner)
            del self._changes[owner]

    # Messages from workers

    def start_job(self, key: str, worker: str) -> JobSpec | None:
        """Hand out a job at most once. This fences Dask's reruns."""
        job = self.jobs.get(task_key(key))
        if job is None or job.spec is None or worker not in self.scheduler.workers:
            return None
        spec, job.worker = job.spec, self.scheduler.workers[worker]
        self._update(job, JobStatus("running", reason=f"on {worker}"))
        return spec

    def finish_job(self, key: str, result: dict[str, Any], **_: object) -> None:
        if job := self.jobs.get(task_key(key)):
            self._update(job, JobStatus(**result))

    # Dask's hooks

    def transition(self, key: Any, start: str, finish: str, *args: Any, **kwargs: Any) -> None:
        if finish not in ("erred", "forgotten") or (job := self.jobs.get(key)) is None:
            return
        if finish == "forgotten":
            if job.status is PENDING:
                self._update(job, JobStatus("finished", "", "the Dask cluster dropped the task", PREEMPTED))
            return
        error, worker = kwargs.get("exception_text"), kwargs.get("worker")
        if not error:  # Dask gave up on it; `remove_worker` handles the jobs that had started
            if job.status is PENDING:
                self._update(job, JobStatus("finished", "", "Dask found no worker that stayed alive", PREEMPTED))
        elif job.status is PENDING and error.startswith(("ModuleNotFoundError", "ImportError")):
            reason = f"the Dask worker {worker} cannot load Graft: {error}; install the same graft-flow on every worker"
            self._update(job, JobStatus("finished", "", reason, JOB_REJECTED))
        elif job.status is PENDING or (job.status.state == "running" and job.worker.address == worker):
            self._update(job, JobStatus("finished", "", f"the Dask task failed on {worker}: {error}", JOB_FAILED))

    def add_worker(self, scheduler: Any, worker: str) -> None:
        # The worker responds only after its registration, which waits for this hook.
        task = asyncio.create_task(self._declare_resources(scheduler.workers[worker]))
        self._declarations.add(task)
        task.add_done_callback(self._declarations.discard)

    def remove_worker(self, scheduler: Any, worker: str, **kwargs: Any) -> None:
        """Settle a worker's jobs. One that died or disconnected takes them along; a silent one may still run them."""
        silence_seconds = min(SILENCE_SECONDS, scheduler.worker_ttl or SILENCE_SECONDS)
        for job in self.jobs.values():
            if job.status.state != "running" or job.worker.address != worker:
                continue
            if time.time() - job.worker.last_seen < silence_seconds:
                status = JobStatus("finished", "", f"the Dask worker {worker} was lost", PREEMPTED)
                asyncio.get_running_loop().call_later(KILL_SECONDS, self._update, job, status)
            else:
                self._update(job, JobStatus("unknown", "", f"the Dask worker {worker} stopped responding", PREEMPTED))

    async def before_close(self) -> None:
        await self.client.close()

    async def _declare_resources(self, worker: Any) -> None:
        """Declare a worker's threads and memory as resources, so that Dask reserves them for jobs."""
        scheduler, resources = self.scheduler, _machine_resources(worker)

        async def declare_graft_resources(dask_worker: Any) -> None:
            await dask_worker.set_resources(**resources)

        with contextlib.suppress(OSError):  # it has left
            await scheduler.rpc(worker.address).run(function=cloudpickle.dumps(declare_graft_resources))
            if worker in scheduler.running:
                scheduler.transitions(scheduler.bulk_schedule_unrunnable_after_adding_worker(worker), PROTOCOL)

    def _submit_batch(self) -> None:
        batch, self._batch = self._batch, []
        groups = defaultdict[Resources, list[JobRecord]](list)
        for job in batch:
            if job.status is PENDING:
                groups[job.resources].append(job)
        for resources, jobs in groups.items():
            keys = [job.key for job in jobs]
            options = {"key": list(map(task_key, keys)), "resources": dict(resources) or None, "retries": 0}
            try:
                futures = self.client.map(_task_function(), keys, protocol=PROTOCOL, epoch=self.scheduler.id, **options)
            except Exception as error:
                for job in jobs:
                    self._update(job, JobStatus("finished", "", f"Dask refused the task: {error!r}", JOB_REJECTED))
            else:
                for job, future in zip(jobs, futures, strict=True):
                    job.future = future

    def _explain_pending(self, resources: Resources) -> JobStatus:
        if not self.scheduler.workers:
            return JobStatus("pending", "", "the Dask cluster has no workers", UNSCHEDULABLE)
        for worker in self.scheduler.workers.values():
            capacity = worker.resources | _machine_resources(worker)
            if all(capacity.get(name, 0) >= amount for name, amount in resources):
                return PENDING
        needs = " and ".join(_describe(name, amount) for name, amount in resources)
        return JobStatus("pending", "", f"no Dask worker has {needs}", UNSCHEDULABLE)

    def _find(self, owner: str, keys: list[str]) -> list[JobRecord]:
        return [job for key in keys if (job := self.jobs.get(task_key(key))) and job.owner == owner]

    def _update(self, job: JobRecord, status: JobStatus) -> None:
        if job.status.state != "finished":
            job.status, job.spec = status, None
            if status.state != "running":
                job.future = None  # releases the task
            self._notify(job.owner)

    def _notify(self, owner: str) -> None:
        changes = self._changes[owner]
        changes.count += 1
        changes.event.set()
        changes.event = asyncio.Event()


def _machine_resources(worker: Any) -> dict[str, int]:
    return {CPU: worker.nthreads * 1000, MEMORY: worker.memory_limit or UNLIMITED}


def _describe(name: str, amount: int) -> str:
    descriptions = {CPU: f"--nthreads {math.ceil(amount / 1000)}", MEMORY: f"{amount / (1 << 20):,.0f} MiB of memory"}
    return descriptions.get(name, f"the resource {name}={amount}")


async def install(dask_scheduler: Any) -> tuple[str, str]:
    """Add the plugin unless the scheduler has it. Return the protocol and the epoch."""
    scheduler = dask_scheduler  # Dask passes it by that name
    if PROTOCOL not in scheduler.handlers:
        security = _SchedulerSecurity(scheduler)
        client = await Client(
            scheduler.address, asynchronous=True, set_as_default=False, name="graft", security=security
        )
        if PROTOCOL in scheduler.handlers:  # a concurrent call won
            await client.close()
        else:
            plugin = JobsPlugin(scheduler, client)
            scheduler.add_plugin(plugin, name=PROTOCOL)
            scheduler.handlers[PROTOCOL] = plugin.handle
            scheduler.stream_handlers[PROTOCOL] = plugin.finish_job
            for worker in scheduler.workers:
                plugin.add_worker(scheduler, worker)
    return PROTOCOL, scheduler.id
