"""A full-tier member process that reports to the checks of Raft and of artifacts, and serves a client."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

import trio
from msgspec.structs import replace

from graft.engine import Applied
from graft.engine.commands import Command
from graft.interfaces import WriteBatch
from graft.raft import Config, Raft, RecoveredState
from graft.raft.messages import Message
from graft.service.local import LocalService
from graft.sim.full.process import SharedContext, TrioProcess
from graft.sim.rng import SplitMix
from graft.transport.rpc_endpoint import RpcMessage
from graft.worker.attempt import RunningAttempt
from graft.worker.worker import Worker
from tests.simulators.flows.artifacts import ProcessFiles
from tests.simulators.flows.raft_monitor import MonitoredCore, RaftMonitor
from tests.simulators.raft.checks.invariants import SharedLedger
from tests.simulators.raft.disk import DiskImage


class CheckedProcess(TrioProcess):
    """A process of the `CheckedTier`. With `referenced`, every step stores an artifact, whose hash is added to it."""

    store: DiskImage
    monitor: RaftMonitor

    def __init__(
        self,
        shared: SharedContext,
        id: str,
        store: DiskImage,
        before: TrioProcess | None,
        rng: SplitMix,
        ledger: SharedLedger,
        referenced: set[str] | None,
    ) -> None:
        self._ledger = ledger
        self._files = None if referenced is None else ProcessFiles(self, rng, referenced)
        self._known = 0  # the commit index that the current read must observe
        super().__init__(shared, id, store, before, rng)

    def _create_core(
        self, config: Config, recovered: RecoveredState, entropy: Callable[[], int], now: float, *, is_first: bool
    ) -> Raft:
        if is_first:
            recovered = replace(recovered, restarted=False)
        core = MonitoredCore(config, recovered, entropy, now)
        core.monitor = self.monitor = RaftMonitor(self._ledger, self.store, core, recovered)
        return core

    def _observe_applies(self) -> None:
        super()._observe_applies()
        apply = self.orchestrator.apply

        def checked(index: int, command: Command) -> Applied:
            applied = apply(index, command)
            if self._files is not None and applied.refused is None:
                self._files.check(command)
            return applied

        self.orchestrator.apply = checked  # type: ignore[method-assign]

    async def _serve(self, worker: Worker, nursery: trio.Nursery) -> None:
        await self.member.run(worker if self._files is None else self._files.wrap_worker(worker, nursery))

    async def _handle_step(self, attempt: RunningAttempt, action: Any) -> Any:
        outcome = await super()._handle_step(attempt, action)
        if self._files is not None and outcome.status == "succeeded":
            return self._files.attach_artifact(attempt.assignment, outcome)
        return outcome

    def lose_disk(self) -> None:
        self._ledger.lost_disk(self.monitor.identity)
        super().lose_disk()
        self.store = DiskImage()

    def read(self) -> None:
        if not self._is_reading:
            self._known = len(self._ledger.committed) - 1
        super().read()

    async def _wait_fresh(self) -> None:
        await super()._wait_fresh()
        self._ledger.record_read(self.applied, self._known, self.monitor.identity)

    def send(self, *messages: Message | RpcMessage) -> None:
        for message in messages if self.alive else ():
            self.monitor.check_sent(message)  # type: ignore[arg-type]
        super().send(*messages)

    def _written(self, batch: WriteBatch) -> None:
        self.monitor.written()
        super()._written(batch)

    @property
    def service(self) -> LocalService:
        """The member's client-facing service."""
        runs = self.member.runs
        return LocalService(runs, member=self.id, read_barrier=runs.fresh)

    def spawn_handler(self, call: Callable[..., Awaitable[object]], *args: Any) -> bool:
        self._start_soon(call, *args)
        return self._tasks is not None and self.alive
