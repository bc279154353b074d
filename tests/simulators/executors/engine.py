"""A simulated engine and job store, and a model of the job runner that records what really happened."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Mapping
from itertools import count
from pathlib import Path
from typing import Any

import trio
from attrs import Factory, define

from graft.executors.interface import Job, JobRejected, JobStatus, Unavailable
from graft.executors.layout import DUPLICATE_EXIT_CODE, claim_name, outcome_name, request_name
from graft.plan.error_types import PREEMPTED, UNSCHEDULABLE
from tests.simulators.executors.conditions import Conditions, Violation


class SimulatedJobStore:
    """A `JobStore`. `get` and `names` miss a name until its time in `visible_at`, but `claim` does not."""

    url = "simulated:"

    def __init__(self) -> None:
        self.objects: dict[str, bytes] = {}
        self.visible_at: dict[str, float] = {}
        self.reads = Counter[str]()

    def put(self, name: str, content: bytes | Path) -> None:
        self.objects[name] = content if isinstance(content, bytes) else content.read_bytes()

    def claim(self, name: str, content: bytes) -> bytes:
        return self.objects.setdefault(name, content)

    def get(self, name: str) -> bytes | None:
        self.reads["get"] += 1
        return self.objects.get(name) if self._is_visible(name) else None

    def download(self, name: str, target: Path) -> None:
        if (content := self.get(name)) is None:
            raise FileNotFoundError(name)
        target.write_bytes(content)

    def names(self, prefix: str) -> list[str]:
        self.reads["names"] += 1
        return [name for name in self.objects if name.startswith(f"{prefix}/") and self._is_visible(name)]

    def remove(self, names: Collection[str]) -> None:
        for name in names:
            self.objects.pop(name, None)

    def _is_visible(self, name: str) -> bool:
        return trio.current_time() >= self.visible_at.get(name, 0)


@define(eq=False)
class RunnerProcess:
    """One start of a job's command."""

    job: Job
    id: str
    status: JobStatus
    scope: trio.CancelScope = Factory(trio.CancelScope)


class SimulatedExecutor:
    """An `Executor` whose jobs take `options["seconds"]`.

    Attributes:
        listed: The process that the engine reports for each key. Others may still be running.
        executed: The keys whose step has started.
        executing: The keys whose step is running.
        completed: The keys whose runner has stored an outcome.
    """

    poll_seconds = 0.25

    def __init__(self, nursery: trio.Nursery, conditions: Conditions, store: SimulatedJobStore) -> None:
        self._nursery, self._conditions, self._store, self._ids = nursery, conditions, store, count(1)
        self.listed: dict[str, RunnerProcess] = {}
        self.alive: list[RunnerProcess] = []
        self.executed, self.executing, self.completed = set[str](), set[str](), set[str]()
        self.requests = Counter[str]()

    async def submit(self, job: Job) -> None:
        if self._conditions.injects("late_submission", job.key):
            self._nursery.start_soon(self._later, self._create, job)
            raise Unavailable("timed out")
        if self._conditions.injects("rejection", job.key):
            raise JobRejected("invalid account")
        await self._request("submit", self._create, job)

    async def watch(self, owner: str, keys: Collection[str], wait_seconds: float) -> Mapping[str, JobStatus]:
        await trio.sleep(wait_seconds)
        return await self._request("watch", self._statuses, keys)

    async def cancel(self, owner: str, keys: Collection[str]) -> None:
        await self._request("cancel", self._kill, keys)

    async def reattach(self, owner: str) -> Collection[str]:
        return await self._request("reattach", sorted, self.listed)

    async def clean_up(self, owner: str, keys: Collection[str]) -> None:
        await self._request("clean_up", self._remove, keys)

    def restart(self) -> None:
        """Forget all jobs. Those that have started keep running."""
        for process in self.listed.values():
            if process.status.state == "pending":
                process.scope.cancel()
        self.listed.clear()

    def start(self, job: Job) -> None:
        """Start a job's command, and lose sight of any earlier process."""
        id = str(next(self._ids))
        process = self.listed[job.key] = RunnerProcess(job, id, JobStatus("pending", id))
        self.alive.append(process)
        self._conditions.log("engine", "creates", job.key, id)
        self._nursery.start_soon(self._supervise, process)

    async def _request[T](self, name: str, function: Callable[..., T], *args: Any) -> T:
        self.requests[name] += 1
        if self._conditions.injects("engine_restart"):
            self.restart()
        return await self._conditions.request("engine", function, *args)

    async def _later(self, function: Callable[..., None], *args: Any) -> None:
        await trio.sleep(self._conditions.delay())
        function(*args)

    def _create(self, job: Job) -> None:
        if job.key not in self.listed:
            self.start(job)

    def _duplicate(self, process: RunnerProcess) -> None:
        if process in self.alive:
            self.start(process.job)

    def _statuses(self, keys: Collection[str]) -> dict[str, JobStatus]:
        if self._conditions.injects("omitted_status"):
            return {}
        return {key: self._status(self.listed[key]) for key in keys if key in self.listed}

    def _status(self, process: RunnerProcess) -> JobStatus:
        """Keep the contract: except for a duplicate's exit, `finished` covers every process of the job."""
        is_final = process.status.state == "finished" and process.status.exit_code != DUPLICATE_EXIT_CODE
        if is_final and any(other.job.key == process.job.key for other in self.alive):
            return JobStatus("unknown", process.id, "a node is unreachable")
        return process.status

    def _kill(self, keys: Collection[str]) -> None:
        for key in keys:
            if process := self.listed.get(key):
                process.scope.deadline = min(
                    process.scope.deadline, trio.current_time() + self._conditions.rng.random()
                )

    def _remove(self, keys: Collection[str]) -> None:
        for key in keys:
            if self.listed.get(key) not in self.alive:
                self.listed.pop(key, None)

    async def _supervise(self, process: RunnerProcess) -> None:
        conditions, key = self._conditions, process.job.key
        error_type, exit_code = "", -9
        if conditions.injects("preemption", key):
            error_type = PREEMPTED if int(process.id) % 2 else UNSCHEDULABLE  # as a restarted kubelet reports it
            process.scope.deadline = trio.current_time() + conditions.delay()
        with process.scope:
            if conditions.injects("unschedulable", key):
                process.status = JobStatus("pending", process.id, "no node has a GPU", UNSCHEDULABLE)
                await trio.sleep(process.job.options.get("pending_seconds") or conditions.delay())
            process.status = JobStatus("running", process.id)
            if conditions.injects("duplicate", key):
                self._nursery.start_soon(self._later, self._duplicate, process)
            error_type, exit_code = "", await self._run(process)
        process.status = JobStatus("finished", process.id, error_type=error_type, exit_code=exit_code)
        self.alive.remove(process)
        conditions.log("runner", process.id, f"exits with {exit_code}", key)

    async def _run(self, process: RunnerProcess) -> int:
        store, conditions, job = self._store, self._conditions, process.job
        claim, outcome, token = claim_name(job.owner, job.key), outcome_name(job.owner, job.key), process.id.encode()
        if await self._retry(store.claim, claim, token) != token:
            return DUPLICATE_EXIT_CODE
        if await self._retry(store.get, request_name(job.owner, job.key)) is None:
            await self._retry(store.remove, [claim])
            return 1
        conditions.log("runner", process.id, "executes", job.key)
        if job.key in self.executed:
            raise Violation(f"at most once: {job.key} ran twice")
        self.executed.add(job.key)
        self.executing.add(job.key)
        try:
            await trio.sleep(job.options["seconds"])
        finally:
            self.executing.remove(job.key)

        def publish() -> None:
            store.put(outcome, job.key.encode())
            self.completed.add(job.key)

        if conditions.injects("late_outcome", job.key):
            store.visible_at[outcome] = trio.current_time() + conditions.delay()
        await self._retry(publish)
        await trio.sleep(conditions.rng.random() * min(1, job.options["seconds"]))  # the interpreter shuts down
        return 0

    async def _retry[T](self, function: Callable[..., T], *args: Any) -> T:
        while True:
            try:
                return await self._conditions.request("store", function, *args)
            except Unavailable:
                await trio.sleep(1)
