"""The Trio driver of the tracker core. It makes the core's requests to an executor and a job store."""

from __future__ import annotations

import json
from collections.abc import AsyncGenerator, Awaitable, Callable, Container, Mapping
from contextlib import asynccontextmanager
from functools import partial
from typing import Any, Final, Protocol

import trio
from attrs import Factory, define, frozen

from graft.executors.interface import Executor, Job, JobRejected, JobStatus, JobStore, Unavailable
from graft.executors.layout import claim_name, job_directory, outcome_name, outcomes_directory, request_name
from graft.executors.tracking import records
from graft.executors.tracking.core import MAX_POLL_SECONDS, TICK_SECONDS, TrackerCore
from graft.executors.tracking.records import Inspect, Inspected, Remove, TrackerConfig, Verdict
from graft.plan.error_types import JOB_FAILED, JOB_REJECTED

VERDICT_PREFIX: Final = b"graft-verdict:"
MAX_LISTINGS: Final = 8  # a larger batch lists the owner's whole directory instead

POLL_SECONDS: Final = 0.25
"""The shortest poll interval of an executor that has no `poll_seconds` attribute."""
REQUEST_SECONDS: Final = (10.0, 120.0)
"""The range of the request timeout, which otherwise equals `confirm_seconds`."""
STORE_THREADS: Final = 8


class BlockingCall(Protocol):
    """A way to run a blocking function, such as in a thread."""

    def __call__[T](self, function: Callable[..., T], /, *args: Any) -> Awaitable[T]: ...


@frozen
class Ledger:
    """The requests, claims and outcomes of one owner. Every method may raise `Unavailable`.

    Graft stores a verdict under the name that it wins, so workers that overlap during a failover reach the same one.
    """

    store: JobStore
    owner: str
    call: BlockingCall

    async def is_staged(self, key: str) -> bool:
        return await self.call(self.store.get, request_name(self.owner, key)) is not None

    async def are_claims_exclusive(self, key: str) -> bool:
        """Return whether the second claim of a name loses. The probe is removed with the job."""
        name = f"{job_directory(self.owner, key)}/probe"
        await self.call(self.store.claim, name, b"first")
        return await self.call(self.store.claim, name, b"second") == b"first"

    async def finished_keys(self) -> list[str]:
        """Return the keys that have an outcome, using one listing."""
        names = await self.call(self.store.names, outcomes_directory(self.owner))
        return [name.rpartition("/")[2] for name in names]

    async def stored_keys(self, *, ignore_claims: bool) -> set[str]:
        """Return the keys that have anything in the store."""
        return {
            key
            for name in await self.call(self.store.names, self.owner)
            if (key := self._key_of(name)).startswith(self.owner)
            and not (ignore_claims and name == claim_name(self.owner, key))
        }

    async def inspect(self, request: Inspect) -> Inspected:
        store, key = self.store, request.key
        outcome = await self.call(store.get, outcome_name(self.owner, key))
        if outcome is None:
            if request.is_staged and not await self.is_staged(key):
                return Inspected(request)  # the store has lost the job, so a missing claim proves nothing
            claim = await self._claim(claim_name(self.owner, key), request.if_unclaimed)
            if claim is not None and claim.startswith(VERDICT_PREFIX):
                return Inspected(request, _decode(claim, started=False))
            if request.if_claimed is None:
                return Inspected(request, is_claimed=claim is not None)
            # A read may be stale on NFS, but a claim is decided by the server.
            outcome = await self.call(store.claim, outcome_name(self.owner, key), _encode(request.if_claimed))
        if outcome.startswith(VERDICT_PREFIX):
            return Inspected(request, _decode(outcome, started=True))
        return Inspected(request, Verdict("outcome", outcome))

    async def remove(self, request: Remove) -> None:
        """Remove jobs. Requests go first, so that a late runner that finds no claim has nothing to run."""
        store, owner, keys = self.store, self.owner, set(request.keys)
        retained = [claim_name(owner, key) for key in request.retained_claims]
        for name in retained:
            await self.call(store.claim, name, b"removed")
        await self.call(store.remove, [request_name(owner, key) for key in request.keys])
        names = {name(owner, key) for key in keys for name in (claim_name, outcome_name)}  # a listing may be stale
        for directory in [owner] if len(keys) > MAX_LISTINGS else [job_directory(owner, key) for key in request.keys]:
            names.update(name for name in await self.call(store.names, directory) if self._key_of(name) in keys)
        await self.call(store.remove, sorted(names.difference(retained)))

    async def _claim(self, name: str, verdict: Verdict | None) -> bytes | None:
        if verdict is None:
            return await self.call(self.store.get, name)
        return await self.call(self.store.claim, name, _encode(verdict))

    def _key_of(self, name: str) -> str:
        directory, _, last = name.rpartition("/")
        return last if directory == outcomes_directory(self.owner) else name.split("/")[1]


def _encode(verdict: Verdict) -> bytes:
    return VERDICT_PREFIX + json.dumps([verdict.kind, verdict.error_type, verdict.reason]).encode()


def _decode(content: bytes, *, started: bool) -> Verdict:
    kind, error_type, reason = json.loads(content.removeprefix(VERDICT_PREFIX))
    return Verdict(kind, error_type=error_type, reason=reason, started=started)


@asynccontextmanager
async def open_tracker(
    executor: Executor, store: JobStore, owner: str, config: TrackerConfig, *, call: BlockingCall | None = None
) -> AsyncGenerator[Tracker]:
    """Track the jobs of `owner`. Leaving the block detaches from them, and cancels none."""
    in_thread = partial(trio.to_thread.run_sync, abandon_on_cancel=True, limiter=trio.CapacityLimiter(STORE_THREADS))
    async with trio.open_nursery() as nursery:
        yield Tracker(nursery, executor, Ledger(store, owner, call or in_thread), config)
        nursery.cancel_scope.cancel()


@define(eq=False)
class _Waiter:
    on_status: Callable[[JobStatus], None] | None
    decided: trio.Event = Factory(trio.Event)
    verdict: Verdict | None = None


class Tracker:
    """The jobs of one owner on one executor. Each stays tracked until `release` or `detach`."""

    def __init__(self, nursery: trio.Nursery, executor: Executor, ledger: Ledger, config: TrackerConfig) -> None:
        self._nursery, self._executor, self._ledger, self._config = nursery, executor, ledger, config
        self._poll_seconds: float = getattr(executor, "poll_seconds", POLL_SECONDS)
        self._request_seconds = min(max(config.confirm_seconds, REQUEST_SECONDS[0]), REQUEST_SECONDS[1])
        self._core = TrackerCore(config, self._poll_seconds)
        self._waiters: dict[str, list[_Waiter]] = {}
        self._removed = trio.lowlevel.ParkingLot()
        self._watch_scope = trio.CancelScope()
        self._statuses: Mapping[str, JobStatus] = {}
        self._is_ticking = False
        self._are_claims_exclusive = False  # until a probe has shown it

    async def require_exclusive_claims(self, key: str) -> None:
        """Raise JobRejected if Graft and a runner could both win a claim, which then proves nothing."""
        self._are_claims_exclusive = self._are_claims_exclusive or await self._ledger.are_claims_exclusive(key)
        if not self._are_claims_exclusive:
            raise JobRejected(
                f"the job store {self._ledger.store.url} ignores conditional writes, so a `once` step could run "
                "twice; set the executor's `store` to a service that supports them, or to a directory"
            )

    async def run(
        self,
        job: Job,
        stage: Callable[[], Awaitable[object]],
        *,
        adopt: bool = False,
        on_status: Callable[[JobStatus], None] | None = None,
    ) -> Verdict:
        """Submit a job or reattach to it, and return its verdict. Cancelling this call does not affect the job.

        Args:
            job: A job whose key is committed.
            stage: An idempotent function that stores the job's inputs, and then its request.
            adopt: Whether another worker, or this one before a restart, has had the job.
            on_status: A callback for each change of status.
        """

        async def ensure_staged() -> bool:
            try:
                if adopt and await self._ledger.is_staged(job.key):
                    return True
                await stage()
            except Unavailable as error:
                if on_status:
                    on_status(JobStatus("unknown", reason=f"{records.STORE_OUTAGE}{error}"))
                raise
            return False

        try:
            may_exist = await self.retry(ensure_staged)
        except Unavailable as error:
            return Verdict("uncertain", reason=f"{records.STORE_OUTAGE}{error}", started=adopt)
        return await self._wait(job.key, records.Track(job, adopt, may_exist), _Waiter(on_status))

    async def cancel(self, key: str) -> Verdict:
        """Stop a job, tracked or not, and wait for confirmation. A job that finished first keeps its verdict."""
        return await self._wait(key, records.Cancel(key), _Waiter(None))

    def detach(self, key: str) -> None:
        """Stop tracking a job, and leave it to another worker."""
        self._handle(records.Detach(key))
        for waiter in self._waiters.get(key, ()):
            waiter.decided.set()

    def release(self, key: str) -> None:
        """Stop and clean up a job in the background. Call it only after the attempt's result is committed."""
        self._handle(records.Release(key))

    async def drain(self, *keys: str) -> None:
        """Wait until these released jobs, or all of them, are cleaned up. There is no time limit."""
        await trio.lowlevel.checkpoint()
        while self._core.released.intersection(keys) if keys else self._core.released:
            await self._removed.park()

    async def remove_orphans(self, live: Callable[[], Awaitable[Container[str]]]) -> list[str]:
        """Release the jobs in the engine or store that no attempt needs, and return their keys.

        `live` returns the keys of all unsettled attempts. It is called after the listing, so that a new job is never
        mistaken for an orphan. Raises `Unavailable`.
        """
        keys = await self._ledger.stored_keys(ignore_claims=self._config.keeps_claims)
        keys.update(await self._executor.reattach(self._ledger.owner))
        needed = await live()
        orphans = sorted(key for key in keys if key not in needed and key not in self._waiters)
        for key in orphans:
            self.release(key)
        return orphans

    async def retry[T](self, operation: Callable[[], Awaitable[T]]) -> T:
        """Call `operation` with backoff until it stops raising `Unavailable`, for up to `confirm_seconds`."""
        deadline, delay = trio.current_time() + self._config.confirm_seconds, TICK_SECONDS
        while True:
            try:
                return await operation()
            except Unavailable:
                if trio.current_time() >= deadline:
                    raise
            await trio.sleep_until(min(deadline, trio.current_time() + delay))
            delay = min(2 * delay, MAX_POLL_SECONDS)

    async def _wait(self, key: str, event: records.Event, waiter: _Waiter) -> Verdict:
        waiters = self._waiters.setdefault(key, [])
        waiters.append(waiter)
        try:
            self._handle(event)
            await waiter.decided.wait()
            return waiter.verdict or Verdict("uncertain", reason="the job is no longer tracked")
        finally:
            waiters.remove(waiter)
            if not waiters:
                del self._waiters[key]

    def _handle(self, event: records.Event) -> None:
        for effect in self._core.handle(event, trio.current_time()):
            if isinstance(effect, records.Report):
                self._report(effect)
                continue
            scope = trio.CancelScope(deadline=trio.current_time() + self._request_seconds)
            if isinstance(effect, records.Watch):
                scope.deadline += effect.wait_seconds
                self._watch_scope.cancel()
                self._watch_scope = scope
            elif isinstance(effect, records.Stop | records.Remove):
                scope.deadline += len(effect.keys)  # an engine may need a request per job
            self._nursery.start_soon(self._execute, effect, scope)
        if self._core.jobs and not self._is_ticking:
            self._is_ticking = True
            self._nursery.start_soon(self._tick)

    def _report(self, report: records.Report) -> None:
        for waiter in self._waiters.get(report.key, ()):
            if isinstance(report.update, Verdict):
                waiter.verdict = report.update
                waiter.decided.set()
            elif waiter.on_status:
                waiter.on_status(report.update)

    async def _tick(self) -> None:
        while self._core.jobs:
            await trio.sleep(TICK_SECONDS)
            self._handle(records.Tick())
        self._is_ticking = False

    async def _execute(self, request: records.Request, scope: trio.CancelScope) -> None:
        response: records.Event = records.Failed(request, "the request timed out")
        with scope:
            try:
                response = await self._request(request)
            except Exception as error:  # a faulty plug-in must not stop the member
                response = _error_response(request, error)
        self._handle(response)
        if isinstance(request, records.Remove):
            self._removed.unpark_all()

    async def _request(self, request: records.Request) -> records.Event:
        match request:
            case records.Watch():
                statuses = dict(await self._executor.watch(self._ledger.owner, request.keys, request.wait_seconds))
                if statuses == self._statuses:  # do not spin on an executor that returns early without a change
                    await trio.sleep_until(request.issued_at + self._poll_seconds)
                self._statuses = statuses
                return records.Watched(request, statuses)
            case records.ListOutcomes():
                return records.Listed(await self._ledger.finished_keys())
            case records.Inspect():
                return await self._ledger.inspect(request)
            case records.Submit(job):
                await self._executor.submit(job)
            case records.Stop(keys):
                await self._executor.cancel(self._ledger.owner, keys)
            case records.Remove(keys):
                await self._ledger.remove(request)
                await self._executor.clean_up(self._ledger.owner, keys)
        return records.Done(request)


def _error_response(request: records.Request, error: Exception) -> records.Event:
    is_expected = isinstance(error, Unavailable | JobRejected)
    reason = (str(error) if is_expected else "") or f"{type(error).__name__}: {error}"
    if isinstance(error, Unavailable) or not isinstance(request, records.Submit):
        return records.Failed(request, reason)
    error_type = JOB_REJECTED if is_expected else JOB_FAILED
    return records.Rejected(request, Verdict("failed", error_type=error_type, reason=reason))
