"""Worker hosts that run steps in the environments of local commands.

Each command gets a dedicated host, so its steps see freshly imported modules and no state of other runs. To bound
memory, commands with identical environments share a host once `MAX_DEDICATED` hosts exist.

Namespaces never share a host. On a member, each one besides the default also gets its configured hosts from here.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Collection, Iterator
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Final

import trio
from attrs import Factory, define, evolve

from graft.namespaces import namespace_of
from graft.worker.hosts.caller import CallerEnvironment
from graft.worker.processes.supervisor_client import SupervisorClient, open_supervisor
from graft.worker.settings import HostSettings

if TYPE_CHECKING:
    from graft.worker.hosts.pool import HostedWorker

MAX_DEDICATED: Final = 8
LINGER_SECONDS: Final = 1.0  # time for the same command to start its next run
IDLE_SECONDS: Final = 60.0  # then a waiting run's host is stopped until its next step


@define(eq=False)
class _Entry:
    namespace: str
    environment: CallerEnvironment | None  # None: the configured one
    flow: str
    worker: HostedWorker
    used_at: float = Factory(trio.current_time)
    retired: trio.Event = Factory(trio.Event)


class CallerHosts:
    """A pool of hosted workers that start on demand. Cancelling `nursery` stops them."""

    def __init__(self, settings: HostSettings, supervisor: SupervisorClient, nursery: trio.Nursery) -> None:
        self.settings, self.nursery = settings, nursery
        self._supervisor = supervisor
        self._entries: list[_Entry] = []
        self._by_run: dict[str, tuple[CallerEnvironment, _Entry]] = {}
        self._lease: float | None = None
        self._slots: int | None = None

    def __iter__(self) -> Iterator[HostedWorker]:
        return (entry.worker for entry in self._entries)

    def worker_for(self, run_id: str, flow: str, environment: CallerEnvironment) -> HostedWorker:
        """Return the worker for a run. Only runs of the same `flow` share one."""
        previous, entry = self._by_run.get(run_id, (None, None))
        if entry is None or previous is not environment:
            namespace = namespace_of(run_id)
            entry = self._shareable(namespace, flow, environment) or self._start(namespace, flow, environment)
            self._by_run[run_id] = environment, entry
        entry.used_at = trio.current_time()
        return entry.worker

    def configured_worker(self, namespace: str) -> HostedWorker:
        """Return the worker with the configured environment of a namespace."""
        matches = (entry for entry in self._entries if entry.namespace == namespace and entry.environment is None)
        entry = next(matches, None) or self._start(namespace, "", None)
        entry.used_at = trio.current_time()
        return entry.worker

    def _shareable(self, namespace: str, flow: str, environment: CallerEnvironment) -> _Entry | None:
        is_crowded = len(self._entries) >= MAX_DEDICATED
        for entry in reversed(self._entries):
            if entry.namespace != namespace or entry.environment is None:
                continue
            may_share = entry.flow == flow and (is_crowded or entry.environment.pid == environment.pid)
            if may_share and entry.environment.equals_apart_from_pid(environment):
                return entry
        return None

    def _start(self, namespace: str, flow: str, environment: CallerEnvironment | None) -> _Entry:
        from graft.worker.hosts.environment import resolve_user
        from graft.worker.hosts.pool import HostedWorker

        settings = evolve(self.settings.for_namespace(namespace), hosts=1 if environment else self.settings.hosts)
        user = resolve_user(settings.user, settings.group)
        entry = _Entry(namespace, environment, flow, HostedWorker(settings, self._supervisor, user, environment))
        entry.worker.lease(self._lease)
        entry.worker.limit_slots(self._slots)
        self._entries.append(entry)
        self.nursery.start_soon(entry.worker.run)
        self.nursery.start_soon(_stop_when_retired, entry)
        return entry

    def retire_unused(self, live_runs: Collection[str]) -> None:
        """Stop the workers whose runs have finished, or have executed nothing for `IDLE_SECONDS`."""
        now = trio.current_time()
        needed = {entry for run_id, (_, entry) in self._by_run.items() if run_id in live_runs}
        needed |= {entry for entry in self._entries if entry.environment is None}
        for entry in self._entries:
            if entry.worker.running():
                entry.used_at = now
            elif now - entry.used_at > (IDLE_SECONDS if entry in needed else LINGER_SECONDS):
                entry.retired.set()
        self._entries = [entry for entry in self._entries if not entry.retired.is_set()]
        self._by_run = {
            run_id: (environment, entry)
            for run_id, (environment, entry) in self._by_run.items()
            if run_id in live_runs and not entry.retired.is_set()
        }

    def lease(self, until_boottime_seconds: float) -> None:
        """Renew the lease of current and future workers: see `HostedWorker.lease`."""
        self._lease = until_boottime_seconds
        for worker in self:
            worker.lease(until_boottime_seconds)

    def limit_slots(self, count: int | None) -> None:
        """Limit current and future workers: see `HostedWorker.limit_slots`."""
        self._slots = count
        for worker in self:
            worker.limit_slots(count)


async def _stop_when_retired(entry: _Entry) -> None:
    try:
        await entry.retired.wait()
    finally:
        entry.worker.stop()
        with trio.CancelScope(shield=True):
            await entry.worker.close()


@asynccontextmanager
async def open_caller_hosts(settings: HostSettings) -> AsyncIterator[CallerHosts]:
    """Open an empty pool. Leaving the block stops all its attempts without settling them."""
    async with open_supervisor() as supervisor, trio.open_nursery() as nursery:
        yield CallerHosts(settings, supervisor, nursery)
        nursery.cancel_scope.cancel()
