"""Changes in client load."""

from __future__ import annotations

from graft.sim.faults import Fault, Undo
from graft.sim.rng import SplitMix
from tests.simulators.raft.chaos.common import RaftInjector
from tests.simulators.raft.world import World


def _pace(world: World, fault: Fault, rng: SplitMix) -> Undo | None:
    world.fired[fault.kind] += 1
    world.pace = 100 if fault.kind == "load.burst" else 5_000

    def revert() -> None:
        world.pace = 1000

    return revert


INJECTORS: dict[str, RaftInjector] = {
    "load.burst": _pace,
    "load.quiet": _pace,
}
