"""The full tier with the checks of Graft itself: Raft's invariants, artifacts, a watching client and the guards."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext
from typing import Final, cast

import trio

from graft.sim.flow.cluster import FlowCluster
from graft.sim.flow.runs import FIRST
from graft.sim.flow.world import FlowWorld
from graft.sim.full.process import SharedContext
from graft.sim.full.tier import TrioTier
from graft.sim.patches import patched
from graft.sim.rng import SplitMix, stream
from graft.sim.store import SimulatedStore
from tests.simulators.flows.client import replacements, watch_run
from tests.simulators.flows.engine_checks import check_engines
from tests.simulators.flows.guards import guard_adapters, unguarded
from tests.simulators.flows.process import CheckedProcess
from tests.simulators.flows.raft_monitor import initial_ledger
from tests.simulators.raft.checks.invariants import SharedLedger
from tests.simulators.raft.disk import DiskImage

ARTIFACT_RATE: Final = 250  # per mille of runs in which every step stores an artifact
WATCHED: Final = 250  # per mille of runs with a watching client


class CheckedTier(TrioTier):
    """A full tier in which a violation of Graft's own invariants is an `internal` finding."""

    def __init__(self) -> None:
        super().__init__()
        self._world: FlowWorld | None = None
        self._ledger: SharedLedger | None = None  # created with the first member
        self._referenced = set[str]()  # the hashes of referenced artifacts
        self._stores_artifacts = False
        self._is_watched = False  # until the client has seen the run finish
        self._watch_scope = trio.CancelScope()

    def _create_process(self, shared: SharedContext, id: str, store: SimulatedStore, rng: SplitMix) -> CheckedProcess:
        image = store if isinstance(store, DiskImage) else DiskImage.of(store)
        if self._ledger is None:
            self._ledger = initial_ledger(image)
        referenced = self._referenced if self._stores_artifacts else None
        return CheckedProcess(shared, id, image, self._processes.get(id), rng, self._ledger, referenced)

    @contextmanager
    def supervise(self, world: FlowWorld) -> Iterator[None]:
        self._world = world
        # The restart of an async flow deletes steps, whose artifacts may then be collected.
        if world.scenario.program is None and not world.scenario.simulation.has_real_steps:
            rng = stream(world.cluster.seed, "clients")
            rng.u64()  # the election timeout
            rng.u64()  # lease reads
            self._stores_artifacts = rng.chance(ARTIFACT_RATE)
        with super().supervise(world):
            yield
        check_engines(world.cluster)

    @contextmanager
    def isolate(self) -> Iterator[None]:
        with unguarded(), super().isolate():
            yield

    def run(self, cluster: FlowCluster, begin: Callable[[], None], is_over: Callable[[], bool]) -> None:
        self._is_watched = stream(cluster.seed, "watcher").chance(WATCHED)
        members = cast("dict[str, CheckedProcess]", self._processes)

        def begin_and_watch() -> None:
            begin()
            if self._is_watched:
                self._nursery.start_soon(self._watch, members)

        def is_over_for_watcher() -> bool:
            is_abandoned = self._world is not None and self._world.is_abandoned
            return is_over() and (is_abandoned or not self._is_watched)

        with guard_adapters() if self._environment is None else nullcontext(), patched(replacements(members)):
            super().run(cluster, begin_and_watch, is_over_for_watcher)

    async def _watch(self, members: dict[str, CheckedProcess]) -> None:
        with self._watch_scope:
            try:
                await watch_run(members, FIRST)
            except AssertionError as error:
                self._abort(error)
            self._is_watched = False

    def _stop(self) -> None:
        self._watch_scope.cancel()
        super()._stop()
