"""A full-tier member process: the production `ClusterMember` and worker on simulated adapters.

A crash disconnects the adapters before it cancels the tasks, so cleanup code cannot reach the disk or the network.
Mocked steps run outside the process, like worker hosts: they continue while it is suspended, and stop when its lease
expires.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from contextvars import ContextVar, copy_context
from functools import partial
from pathlib import Path
from typing import Any, Final

import trio
from attrs import define, evolve, field, frozen
from msgspec.structs import replace

from graft import raft
from graft.config import Settings
from graft.engine import Applied, Happened
from graft.engine.commands import CLUSTER_VERSION, Command, UnpauseRun
from graft.engine.driver.environment import MemberEnvironment
from graft.engine.driver.observer import MemberObserver
from graft.engine.driver.orchestrator import Orchestrator
from graft.errors import GraftError, Rejected, StorageError
from graft.ids import StepKey
from graft.interfaces import WriteBatch
from graft.member.cluster.member import ClusterMember
from graft.member.server import lifecycle
from graft.member.server.identity import DirectoryIdentity
from graft.plan.calls import is_function
from graft.raft import Raft
from graft.raft.driver.bootstrap import Founding
from graft.raft.messages import Message
from graft.sim.flow.cluster import FIRST_CONTINUING_SEED, FlowCluster
from graft.sim.flow.process import ELECTION_SECONDS
from graft.sim.full.environment import RunEnvironment
from graft.sim.full.real_tasks import TaskCrashed, run_step
from graft.sim.full.threads import SimulatedThreads, SlowDisk
from graft.sim.heap import MICRO
from graft.sim.patches import patched
from graft.sim.rng import SplitMix
from graft.sim.store import SimulatedStore
from graft.storage.blobs.memory import MemoryBlobs
from graft.storage.memory_snapshots import MemorySnapshots
from graft.transport.rpc_endpoint import RpcMessage
from graft.utilities.exception_groups import unwrap_group
from graft.worker.assignment import Assignment, Outcome
from graft.worker.attempt import RunningAttempt
from graft.worker.python.exceptions import classify_exception
from graft.worker.settings import WorkerSettings
from graft.worker.worker import Worker, open_worker

SETTINGS: Final = WorkerSettings(capture_print=False)
LATE_SECONDS: Final = 0.5  # steps are killed this long after the lease expires
STOP_SECONDS: Final = 60.0  # upper bound on the time to stop a step
DISKS_US: Final = (100, 300, 3_000)  # mean write latency; the first two are fast enough to sync inline
READ_US: Final = 20  # time to read one message
SHORT_LOG: Final = 1  # retained entries; forces snapshots for lagging members

process_of: ContextVar[TrioProcess | None] = ContextVar("process_of", default=None)
"""The process that owns the current task."""


@frozen
class ClusterSettings:
    """Cluster-wide settings drawn from the seed."""

    election_seconds: float = ELECTION_SECONDS
    lease_reads: bool = False


@frozen(eq=False)
class SharedContext:
    """The state shared by all processes in a run."""

    nursery: trio.Nursery
    threads: SimulatedThreads
    cluster: FlowCluster
    abort: Callable[[Exception], None]
    settings: ClusterSettings
    environment: RunEnvironment | None  # if the flow has real tasks


class TrioProcess:
    """The full tier's implementation of `FlowMember`, and its member's `RpcTransport`."""

    def __init__(
        self, shared: SharedContext, id: str, store: SimulatedStore, before: TrioProcess | None, rng: SplitMix
    ) -> None:
        """Create a process. `before` is its predecessor on the same machine."""
        self._shared, self.cluster, threads = shared, shared.cluster, shared.threads
        self.id, self.store = id, store
        self.snapshots: MemorySnapshots = MemorySnapshots() if before is None else before.snapshots
        self.blobs: MemoryBlobs = self._new_blobs() if before is None else before.blobs
        self.alive, self.is_paused, self.tears_next_write = True, False, False
        self._scope, self._until, self.late_us = trio.CancelScope(), 0.0, 0
        self._tasks: trio.Nursery | None = None  # set while running
        self._is_reading = self._is_admitting = False
        self._deferred: list[tuple[Callable[..., None], tuple[Any, ...]]] = []
        self._attempts: dict[tuple[StepKey, int], _ExternalAttempt] = {}
        self._rng = rng
        self.disk = SlowDisk(threads, rng, rng.choice(DISKS_US), self._written, self._block)
        self._context = copy_context()
        self._context.run(process_of.set, self)
        settings = shared.settings
        config = raft.Config(
            id=id,
            max_version=CLUSTER_VERSION,
            election_timeout_seconds=settings.election_seconds,
            heartbeat_seconds=settings.election_seconds / 3,
            retain_entries=rng.choice((SHORT_LOG, 10_000)),
            purge_step_entries=SHORT_LOG,
            lease_reads=settings.lease_reads,
        )
        founders = () if store.hard_state() is None else self.cluster.founders  # an empty disk must join
        environment = MemberEnvironment(
            Founding(id, founders, version=CLUSTER_VERSION),
            store,
            _ThreadClock(self, threads),
            rng,
            self.snapshots,
            self,
            config,
            blobs=self.blobs,
            flow_clock=self.cluster.clocks[id],
            process_tag="",
        )
        capacity, observer = evolve(self.cluster.capacities[id], address=id), _Observer(self)
        make = partial(ClusterMember, environment, capacity, observer=observer, strict=True)
        with patched([(raft, "Raft", partial(self._create_core, is_first=before is None))]):
            self.member = self._context.run(make)
        self.member.continues_flows = self.cluster.seed >= FIRST_CONTINUING_SEED
        store.disk = self.disk.take
        store.purge_step = 3  # small, so that crashes often interrupt a purge
        self._observe_applies()

    def _create_core(
        self,
        config: raft.Config,
        recovered: raft.RecoveredState,
        entropy: Callable[[], int],
        now: float,
        *,
        is_first: bool,
    ) -> Raft:
        """Create the Raft core. A member's first process need not wait out an earlier leader's lease."""
        return Raft(config, replace(recovered, restarted=False) if is_first else recovered, entropy, now)

    def _observe_applies(self) -> None:
        """Report every applied entry to the cluster's checks."""
        orchestrator, apply = self.orchestrator, self.orchestrator.apply

        def observed(index: int, command: Command) -> Applied:
            applied = apply(index, command)
            self.cluster.applied(index, command, applied)
            return applied

        orchestrator.apply = observed  # type: ignore[method-assign]

    @property
    def orchestrator(self) -> Orchestrator:
        return self.member.host.orchestrator

    @property
    def leads(self) -> bool:
        return self.alive and self.member.host.leads

    @property
    def applied(self) -> int:
        return self.member.host.driver.applied

    @property
    def last(self) -> int:
        return self.member.host.driver.status().last

    @property
    def is_settled(self) -> bool:
        return self.member.lease.holds and self.member.host.attempts.are_recorded

    @property
    def is_voter(self) -> bool:
        """True if the member is a voter in its own configuration."""
        record = self.member.configuration.find(self.id)
        return record is not None and (record.incarnation, record.role) == (self.member.incarnation, "voter")

    # Lifecycle

    def start(self) -> None:
        if self.alive:  # otherwise the simulation has finished
            self._context.run(self._shared.nursery.start_soon, self._run)

    def take_over(self, incarnation: int) -> None:
        """Start normally: full-tier processes always register a new incarnation."""
        self.start()

    async def _run(self) -> None:
        try:
            with self._scope:
                async with open_worker(SETTINGS, self._handle_step) as worker, trio.open_nursery() as self._tasks:
                    try:
                        await self._serve(worker, self._tasks)
                    finally:
                        self._tasks = None
        except Exception as error:
            if self.alive and not (self.store.has_failed and _is_disk_failure(error)):
                raise
            if self.alive:  # otherwise the error came from a disconnected adapter
                self.cluster.power_off(self)

    async def _serve(self, worker: Worker, nursery: trio.Nursery) -> None:
        await self.member.run(worker)

    def campaign(self) -> None:
        self.run_callback(self.member.host.driver.campaign)

    def crash(self) -> None:
        self.alive = self.is_paused = False
        self.disk.crash()
        self.store, self.snapshots = self.store.crash(), self.snapshots.restart()
        for attempt in self._attempts.values():
            attempt.ended.set()
        self._scope.cancel()

    def lose_disk(self) -> None:
        """Wipe a crashed member's disk, so that it restarts with a new identity."""
        self.store, self.snapshots, self.blobs = SimulatedStore(), MemorySnapshots(), self._new_blobs()

    def _new_blobs(self) -> MemoryBlobs:
        clock = self.cluster.clocks[self.id]
        return MemoryBlobs(lambda: clock.wall() / 1000)

    def resume(self) -> None:
        """Deliver the deferred events. As with sockets, order is preserved only per sender."""
        self.is_paused, self.late_us = False, 0
        deferred, self._deferred = self._deferred, []
        sockets: dict[str, list[tuple[Callable[..., None], tuple[Any, ...]]]] = {}
        for call, args in deferred:
            source = args[0].source if call == self.receive else call.__qualname__
            sockets.setdefault(source, []).append((call, args))
        delay_us = 0
        for source in self._rng.sample(list(sockets), len(sockets)):
            for call, args in sockets[source]:
                self.cluster.heap.after(delay_us, self.run_callback, call, *args)
                delay_us += READ_US

    def _block(self, us: int) -> None:
        """Suspend the process during an inline write, unless it crashed in that write."""
        if self.alive:
            self.is_paused, self.late_us = True, us
            self.cluster.heap.after(us, self._unblock)

    def _unblock(self) -> None:
        if self.alive and self.late_us:
            self.resume()

    def wake(self) -> None:
        """Do nothing: Trio notices expired deadlines by itself."""

    # Inputs

    def run_callback(self, call: Callable[..., None], *args: Any) -> None:
        if self.is_paused:
            self._deferred.append((call, args))
        elif process_of.get() is self:
            call(*args)
        elif self.alive:
            self._context.run(call, *args)

    def receive(self, message: Any) -> None:
        self.member.receive(message)

    def propose(self, command: Command, done: Callable[[Applied], None]) -> None:
        self.run_callback(self.member.host.driver.propose, command, done, lambda error: None)

    def _start_soon(self, call: Callable[..., Awaitable[object]], *args: Any) -> None:
        if self._tasks is not None and self.alive:
            self.run_callback(self._begin, call, *args)

    def _begin(self, call: Callable[..., Awaitable[object]], *args: Any) -> None:
        if self._tasks is not None:  # it may have stopped in the meantime
            self._tasks.start_soon(call, *args)

    def read(self) -> None:
        """Start a linearizable read, unless one is in progress."""
        if self._tasks is not None and not self._is_reading:
            self._is_reading = True
            self._start_soon(self._read)

    async def _read(self) -> None:
        with suppress(GraftError):
            await self._wait_fresh()
        self._is_reading = False

    async def _wait_fresh(self) -> None:
        await self.member.runs.fresh(lease=True)

    def write(self, count: int) -> None:
        """Propose no-op client commands if this member believes that it is the leader."""
        driver = self.member.host.driver
        if driver.leads:
            for _ in range(count):
                driver.propose(UnpauseRun(0, **self.orchestrator.time.stamp()), None, lambda error: None)

    def admit(self, newcomer: TrioProcess) -> None:
        """Request a join for a member with an empty disk, unless one is in progress."""
        if not self._is_admitting:
            self._is_admitting = True
            self._start_soon(self._admit, newcomer.id, newcomer.member.incarnation)

    async def _admit(self, member: str, incarnation: int) -> None:
        await self._change(self.member.changes.join, member, incarnation, "voter", "")
        self._is_admitting = False

    def transfer_leadership(self, target: str) -> None:
        self._start_soon(self._change, self.member.host.driver.transfer_leadership, target)

    def stop(self, done: Callable[[], None]) -> None:
        """Shut down gracefully, as `graft serve` does."""
        self._start_soon(self._stop, done)

    async def _stop(self, done: Callable[[], None]) -> None:
        identity = DirectoryIdentity(self.id, self.member.incarnation)
        with patched([(lifecycle, "SystemEntropy", lambda: self._rng)]):
            server = lifecycle.MemberProcess(Settings(), identity, lambda level, text: None)
        server.member = self.member
        await server.stop()
        done()

    @staticmethod
    async def _change(change: Callable[..., Awaitable[None]], *args: Any) -> None:
        with suppress(GraftError):  # the requester retries
            await change(*args)

    # Outputs

    def send(self, *messages: Message | RpcMessage) -> None:
        if self.alive:
            cluster = self.cluster
            for message in messages:
                cluster.trace.add((cluster.heap.now_us, self.id, message.target, type(message).__name__))
                cluster.send(self.id, message.target, message)

    def _written(self, batch: WriteBatch) -> None:
        if self.tears_next_write and batch.entries:
            self.tears_next_write = False
            self.store.rot(batch.entries[-1].index)
            self.cluster.power_off(self)

    # Steps

    def _awaits_timer(self, assignment: Assignment) -> bool:
        """Return whether an attempt's timeout must come from the production worker."""
        environment = self._shared.environment
        if environment is not None and assignment.key in environment.world.steps.timed_out:
            return False
        # The timeout with which a flow's function fails is that of a step which it has awaited.
        return not is_function(assignment.node)

    async def _handle_step(self, attempt: RunningAttempt, action: Any) -> Any:
        """Handle a step of any kind. Timeouts are left to the production worker."""
        if not self.alive:  # cancellation has not been delivered yet
            await trio.sleep_forever()
        assignment = attempt.assignment
        key = (assignment.key, assignment.token)
        external = self._attempts[key] = _ExternalAttempt()
        try:
            self.cluster.worker.start(self, assignment)
            if external.called is not None:
                return await self._call(attempt, action, external)
            await external.ended.wait()
            if external.outcome is None or (_is_timeout(external.outcome) and self._awaits_timer(assignment)):
                await trio.sleep_forever()
            assert external.outcome is not None
            return external.outcome
        except Exception as error:  # a simulator error, which the worker would treat as a step failure
            self._shared.abort(error)
            raise
        except trio.Cancelled:
            self.cluster.worker.stop(self, *key)
            with trio.move_on_after(STOP_SECONDS, shield=True):
                await external.ended.wait()
            raise
        finally:
            del self._attempts[key]

    def call(self, assignment: Assignment, base: Path, done: Callable[[Outcome], None], closure: Any = None) -> bool:
        """Arrange for the attempt's task to run the real code."""
        self._attempts[assignment.key, assignment.token].called = (base, done, closure)
        return True

    async def _call(self, attempt: RunningAttempt, action: Any, external: _ExternalAttempt) -> Any:
        assert external.called is not None
        assert self._shared.environment is not None
        base, done, closure = external.called
        attempt.assignment = replace(assignment := attempt.assignment, base=base / assignment.base.relative_to("/"))
        value: Any = None
        with external.scope:
            if delay_us := self._shared.environment.world.steps.start_delay_us(self.id, assignment):
                # The simulator skips to its next callback, and would not see a deadline of Trio.
                may_start = trio.Event()
                self.cluster.after(delay_us, may_start.set)
                await may_start.wait()
            try:
                is_alive = partial(self._is_running, external)
                value = await run_step(attempt, action, self._shared.environment, self.id, is_alive, closure)
            except TaskCrashed:
                done(Outcome("lost"))
            except (Exception, asyncio.CancelledError) as error:  # noqa: ASYNC103 - the step's own error, not Trio's
                done(attempt.failed(classify_exception(unwrap_group(error), base, attempt.cause)))
            else:
                done(Outcome("succeeded"))
        while external.outcome is None:  # its result is delayed, or was lost with the process
            await external.ended.wait()
        return value if external.outcome.status == "succeeded" else external.outcome

    def _is_running(self, attempt: _ExternalAttempt) -> bool:
        return self.alive and not attempt.is_lost

    def settled(self, assignment: Assignment, outcome: Outcome) -> None:
        external = self._attempts.get((assignment.key, assignment.token))
        if external is not None:
            external.outcome = Outcome("lost") if external.is_lost else outcome
            external.ended.set()
            if external.is_lost:
                external.scope.cancel()

    def lease_renewed(self, until: float) -> None:
        """Record a lease renewal and schedule its expiry."""
        self._until = until
        self.cluster.lease_renewed(self.id, until)
        self.cluster.heap.at(int((until + LATE_SECONDS) * MICRO), self._lease_expired, until)

    def _lease_expired(self, until: float) -> None:
        """Kill the attempts as the process supervisor would, even if the member is suspended."""
        if until == self._until and self.alive:
            for attempt in self._attempts.values():
                attempt.is_lost = True
            self.cluster.worker.stop_all(self)


@define(eq=False)
class _ExternalAttempt:
    """An attempt that runs outside the process.

    `is_lost` is set if it was killed at lease expiry. For a real task, `called` holds its directory and callback.
    """

    ended: trio.Event = field(factory=trio.Event)
    outcome: Outcome | None = None
    is_lost: bool = False
    called: tuple[Path, Callable[[Outcome], None], Any] | None = None
    scope: trio.CancelScope = field(factory=trio.CancelScope)


def _is_disk_failure(error: Exception) -> bool:
    """Return whether an error consists only of a storage failure and the rejections that it caused."""
    if isinstance(error, ExceptionGroup):
        return error.split((StorageError, Rejected))[1] is None
    return isinstance(error, StorageError)


def _is_timeout(outcome: Outcome) -> bool:
    return outcome.error is not None and outcome.error.type == "timeout"


class _ThreadClock:
    """Heap time plus any time spent blocked on the disk. Wall time comes from the flow clock."""

    def __init__(self, process: TrioProcess, threads: SimulatedThreads) -> None:
        self._process, self._time, self._threads = process, process.cluster.time, threads

    def monotonic(self) -> float:
        return self._time.monotonic() + self._threads.waited_seconds + self._process.late_us / MICRO

    boottime = monotonic

    def wall(self) -> int:
        return self._process.cluster.clocks[self._process.id].wall()


class _Observer(MemberObserver):
    def __init__(self, process: TrioProcess) -> None:
        self._process = process

    def run_changed(self, report: Happened) -> None:
        self._process.cluster.run_changed(self._process, report)

    def lease_renewed(self, until: float) -> None:
        self._process.lease_renewed(until)
