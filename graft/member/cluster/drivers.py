"""Trio drivers for the lease and submission state machines."""

from __future__ import annotations

import math
from collections.abc import Callable
from heapq import heappop, heappush
from itertools import count
from typing import Any

import trio

from graft.engine import Applied
from graft.engine.commands import CLUSTER_VERSION, Command, needed_version
from graft.engine.driver.host import Host
from graft.errors import NoQuorum, Rejected, too_old
from graft.interfaces import Clock
from graft.member.cluster.lease_times import LeaseTimes
from graft.member.cluster.leases import Lease, LeaseGrantor
from graft.member.cluster.submission import REQUEST_SECONDS, SubmissionQueue
from graft.raft.driver.driver import RaftDriver
from graft.transport.calls import claim_lone_request
from graft.transport.rpc import PeerRpc


class TrioRuntime:
    """A `graft.member.cluster.runtime.Runtime` whose callbacks run inside `run`. Only they may use `nursery`."""

    nursery: trio.Nursery

    def __init__(self, driver: RaftDriver) -> None:
        self._driver = driver
        self._timers: list[tuple[float, int, Callable[..., None], tuple[Any, ...]]] = []
        self._sequence = count()
        self._wakeup = trio.Event()

    def now(self) -> float:
        return trio.current_time()

    def call_later(self, seconds: float, callback: Callable[..., None], *args: Any) -> None:
        heappush(self._timers, (self.now() + seconds, next(self._sequence), callback, args))
        self._wakeup.set()

    def read_index(self, done: Callable[[int | Exception], None], *, patient: bool) -> None:
        async def read() -> None:
            try:
                index = await self._driver.read_index(patient=patient)
            except Rejected as error:
                done(error)
            else:
                done(index)

        self.nursery.start_soon(read)

    async def run(self, role_changed: Callable[[], None] | None = None) -> None:
        """Fire timers and report Raft role changes until cancelled."""
        async with trio.open_nursery() as self.nursery:
            if role_changed is not None:
                self.nursery.start_soon(self._watch_role, role_changed)
            while True:
                self._wakeup = trio.Event()
                with trio.move_on_at(self._timers[0][0] if self._timers else math.inf):
                    await self._wakeup.wait()
                if self._timers and self._timers[0][0] <= self.now():
                    _, _, callback, args = heappop(self._timers)
                    callback(*args)

    async def _watch_role(self, role_changed: Callable[[], None]) -> None:
        while True:
            role_changed()
            await self._driver.wait_role()


class ClusterSubmitter:
    """The `graft.engine.driver.host.Submitter` of a cluster member."""

    def __init__(self, host: Host, rpc: PeerRpc) -> None:
        self._driver, self._runtime = host.driver, TrioRuntime(host.driver)
        self._host = host
        self.queue = SubmissionQueue(host, rpc, self._runtime)
        self._unsettled = 0
        self._flushed = trio.Event()

    async def run(self) -> None:
        self.queue.start()
        try:
            await self._runtime.run(self.queue.role_changed)
        finally:
            self.queue.stop()

    def submit(self, command: Command) -> None:
        self._unsettled += 1
        self.queue.submit(command, self._settled)

    def _settled(self, result: Applied | Exception) -> None:
        self._unsettled -= 1
        if not self._unsettled:
            self._flushed.set()
            self._flushed = trio.Event()

    async def flushed(self) -> None:
        """Wait until every command passed to `submit` is applied."""
        while self._unsettled:
            await self._flushed.wait()

    async def request(self, command: Command, seconds: float = REQUEST_SECONDS) -> Applied:
        """Submit a command and wait until this member has applied it. Raises `Rejected` or `NoQuorum`."""
        if self._driver.version < CLUSTER_VERSION:
            await self._require_version(needed_version(command), seconds)
        finished = trio.Event()
        results: list[Applied | Exception] = []

        def done(result: Applied | Exception) -> None:
            results.append(result)
            finished.set()

        # A lone request is written and applied in its own task, which saves two iterations of the event loop.
        is_last = claim_lone_request() and not self._host.attempts.has_other_work
        request_id = self.queue.request(command, done, seconds, is_last=is_last)
        try:
            if not (is_last and results):
                await finished.wait()
        finally:
            self.queue.abandon(request_id)
        if isinstance(results[0], Exception):
            raise results[0]
        return results[0]

    async def _require_version(self, since: int, seconds: float) -> None:
        """Raise Rejected if the cluster version is below `since`.

        A leader of an older release cannot check this. It ignores unknown fields, and an unknown command makes it
        reject the whole batch, which stalls this member's other commands.
        """
        if self._driver.version >= since:
            return
        with trio.move_on_after(seconds) as timeout:
            await self._driver.read_index(patient=True)  # the version may just have been raised
        if timeout.cancelled_caught:
            raise NoQuorum.after(seconds, self._driver.leader)
        if self._driver.version < since:
            raise too_old(self._driver.version, since)


class LeaseDriver:
    """The task that maintains a member's lease and fences its earlier incarnations."""

    def __init__(self, host: Host, rpc: PeerRpc, times: LeaseTimes, submissions: SubmissionQueue) -> None:
        self._host, self._runtime = host, TrioRuntime(host.driver)
        self.lease = Lease(host, rpc, self._runtime, host.environment.clock, times, submissions)

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run until cancelled. The task counts as started once the member is registered."""

        def registered() -> None:
            nonlocal task_status
            task_status.started()
            task_status = trio.TASK_STATUS_IGNORED
            for incarnation, origin in self._host.orchestrator.unconfirmed().items():
                self._runtime.nursery.start_soon(self._host.confirm_stopped, incarnation, origin)

        self.lease.on_registered = registered
        self.lease.start()
        await self._runtime.run(self.lease.role_changed)


class GrantorDriver:
    """The leader task that grants leases."""

    def __init__(self, host: Host, rpc: PeerRpc, clock: Clock, times: LeaseTimes) -> None:
        self._runtime = TrioRuntime(host.driver)
        self._grantor = LeaseGrantor(host, rpc, self._runtime, clock, times)

    async def lead(self) -> None:
        """Run until cancelled at the end of the term."""
        self._grantor.start_term()
        try:
            await self._runtime.run()
        finally:
            self._grantor.end_term()
