"""An executor that sends each job to the cheapest of several others that has room.

Asking the engines cannot prove that a job is absent, because a request whose response was lost may still arrive. So
each choice is claimed in the job store before the job is submitted. The claims form the job's *route*, which grows
only when its last executor rejects the job. Every process therefore repeats a submission on the same engine, where it
is idempotent. The tracker removes the route with the job's directory.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Final

import trio
from attrs import evolve, frozen

from graft.executors.context import ExecutorContext
from graft.executors.definitions import ExecutorDefinition
from graft.executors.interface import Executor, Job, JobRejected, JobStatus, JobStore, Unavailable
from graft.executors.jobs.command import reusable_command
from graft.executors.jobs.stores import open_store
from graft.executors.layout import route_name
from graft.executors.tracking.driver import POLL_SECONDS

RESPONSE_SECONDS: Final = 90.0
"""The limit on one engine's poll. It is below the tracker's default, so the other engines' statuses still arrive."""


@frozen
class Settings:
    """The names to choose from. `find_executor` replaces this record with their definitions."""

    executors: tuple[str, ...]


def check(choices: Sequence[ExecutorDefinition], context: ExecutorContext) -> None:
    for choice in choices:
        choice.check(context.environ)


@asynccontextmanager
async def open_executor(
    choices: Sequence[ExecutorDefinition], context: ExecutorContext
) -> AsyncIterator[CheapestExecutor]:
    store = await trio.to_thread.run_sync(open_store, context.store)
    async with AsyncExitStack() as stack:
        executors = {}
        for choice in choices:
            directory = context.state_directory / choice.name
            await trio.Path(directory).mkdir(0o700, parents=True, exist_ok=True)
            own_context = choice.context(directory, context.stop_grace_seconds, context.environ)
            executors[choice.name] = await stack.enter_async_context(choice.open(own_context))
        yield CheapestExecutor(choices, executors, store)


class CheapestExecutor:
    """An `Executor` on top of the open `executors`, by name. Of equal prices, the first in `choices` wins."""

    def __init__(
        self, choices: Sequence[ExecutorDefinition], executors: Mapping[str, Executor], store: JobStore
    ) -> None:
        self._settings = {choice.name: choice.common for choice in choices}
        self._executors = executors
        self._store = store
        self.poll_seconds = max(getattr(executor, "poll_seconds", POLL_SECONDS) for executor in executors.values())
        # The executor of each key. Requests about any other key go to all executors.
        self._locations: dict[str, str] = {}
        # For each executor, the keys that count against its `max_jobs`, with their owners.
        self._active: dict[str, dict[str, str]] = {name: {} for name in executors}
        self._submitting: set[str] = set()

    async def submit(self, job: Job) -> None:
        self._submitting.add(job.key)
        try:
            await self._follow_route(job)
        finally:
            self._submitting.discard(job.key)

    async def watch(self, owner: str, keys: Collection[str], wait_seconds: float) -> Mapping[str, JobStatus]:
        await trio.sleep(wait_seconds)
        statuses: dict[str, JobStatus] = {}

        async def poll(name: str, batch: list[str]) -> None:
            submitted = set(batch) - self._submitting
            with trio.fail_after(RESPONSE_SECONDS):
                listed = await self._executors[name].watch(owner, batch, 0)
            for key in submitted - listed.keys() - self._submitting:
                self._forget(name, key)
            for key, status in listed.items():
                statuses[key] = evolve(status, job_id=f"{name}/{status.job_id or key}")
                self._locations[key] = name
                if status.state == "finished":
                    self._active[name].pop(key, None)
                else:
                    self._active[name][key] = owner

        # A job that the caller no longer watches must still give up its room when it finishes.
        active = [key for owners in self._active.values() for key in owners if owners[key] == owner]
        batches = self._batches({*keys, *active})
        errors = await _call_each(poll, batches)
        if len(errors) == len(batches):
            _raise_if_any(errors)
        for name, reason in errors.items():
            for key in batches[name]:
                statuses.setdefault(key, JobStatus("unknown", reason=f"{name} is unavailable: {reason}"))
        return {key: statuses[key] for key in keys if key in statuses}

    async def cancel(self, owner: str, keys: Collection[str]) -> None:
        errors = await _call_each(lambda name, batch: self._executors[name].cancel(owner, batch), self._batches(keys))
        _raise_if_any(errors)

    async def reattach(self, owner: str) -> Collection[str]:
        return {key for executor in self._executors.values() for key in await executor.reattach(owner)}

    async def clean_up(self, owner: str, keys: Collection[str]) -> None:
        async def remove(name: str, batch: list[str]) -> None:
            await self._executors[name].clean_up(owner, batch)
            for key in batch:
                self._forget(name, key)

        _raise_if_any(await _call_each(remove, self._batches(keys)))

    async def hourly_cost(self, owner: str, key: str) -> float:
        """Return the price of the executor that has a job, whichever process submitted it."""
        route = await self._read_route(owner, key)
        return self._settings[route[-1]].hourly_cost if route and route[-1] in self._settings else 0

    async def _follow_route(self, job: Job) -> None:
        route = await self._read_route(job.owner, job.key)
        rejections = dict.fromkeys(route[:-1], "rejected earlier")
        while remaining := [name for name in self._settings if name not in rejections]:
            if len(route) == len(rejections):
                choice = self._reserve(job, remaining).encode()
                claim = route_name(job.owner, job.key, len(route))
                winner = await trio.to_thread.run_sync(self._store.claim, claim, choice, abandon_on_cancel=True)
                route.append(winner.decode())
            name = route[-1]
            if name not in self._settings:
                raise Unavailable(f"the job was sent to `{name}`, which is no longer in `executors`")
            self._reserve(job, [name])
            try:
                await self._executors[name].submit(self._with_interpreter(job, name))
            except JobRejected as error:
                rejections[name] = str(error)
                self._forget(name, job.key)
            else:
                self._locations[job.key] = name
                return
        raise JobRejected(_describe(rejections))

    async def _read_route(self, owner: str, key: str) -> list[str]:
        def read() -> list[str]:
            route: list[str] = []
            while name := self._store.get(route_name(owner, key, len(route))):
                route.append(name.decode())
            return route

        return await trio.to_thread.run_sync(read, abandon_on_cancel=True)

    def _reserve(self, job: Job, names: Sequence[str]) -> str:
        """Count a job against the cheapest of `names` that has room, and return that name."""
        for active in self._active.values():
            active.pop(job.key, None)
        for name in sorted(names, key=lambda name: self._settings[name].hourly_cost):
            if len(self._active[name]) < self._settings[name].max_jobs:
                self._active[name][job.key] = job.owner
                return name
        raise Unavailable(f"max_jobs is reached on {', '.join(names)}")

    def _forget(self, name: str, key: str) -> None:
        self._active[name].pop(key, None)
        if self._locations.get(key) == name:
            del self._locations[key]

    def _with_interpreter(self, job: Job, name: str) -> Job:
        python = self._settings[name].python or getattr(self._executors[name], "default_python", "")
        if python and reusable_command(job.command):
            return evolve(job, command=(python, *job.command[1:]))
        return job

    def _batches(self, keys: Collection[str]) -> dict[str, list[str]]:
        """Group keys by the executors that may have them."""
        batches = {name: [key for key in keys if self._locations.get(key, name) == name] for name in self._executors}
        return {name: batch for name, batch in batches.items() if batch}


async def _call_each(
    request: Callable[[str, list[str]], Awaitable[None]], batches: Mapping[str, list[str]]
) -> dict[str, str]:
    """Make a request for each executor concurrently, and return the errors of those that are unavailable."""
    errors: dict[str, str] = {}

    async def call(name: str) -> None:
        try:
            await request(name, batches[name])
        except (Unavailable, trio.TooSlowError) as error:
            errors[name] = str(error) or "no response"

    async with trio.open_nursery() as nursery:
        for name in batches:
            nursery.start_soon(call, name)
    return errors


def _raise_if_any(errors: Mapping[str, str]) -> None:
    if errors:
        raise Unavailable(_describe(errors))


def _describe(errors: Mapping[str, str]) -> str:
    return "; ".join(f"{name}: {reason}" for name, reason in sorted(errors.items()))
