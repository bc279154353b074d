"""Dispatch from fault kinds to their injectors."""

from __future__ import annotations

from typing import Final

from graft.sim.faults import Fault, Undo
from tests.simulators.raft.chaos import clocks, disks, links, load, membership, processes, regions, versions
from tests.simulators.raft.chaos.common import RaftInjector
from tests.simulators.raft.world import World

INJECTORS: Final[dict[str, RaftInjector]] = {
    **links.INJECTORS,
    **disks.INJECTORS,
    **clocks.INJECTORS,
    **processes.INJECTORS,
    **membership.INJECTORS,
    **versions.INJECTORS,
    **load.INJECTORS,
}


def inject(world: World, fault: Fault) -> None:
    """Inject a fault and schedule its end."""
    if world.healing:
        return
    world.note("fault", fault.kind)
    injector = regions.INJECTORS.get(fault.kind) or INJECTORS[fault.kind]
    undo = injector(world, fault, fault.rng())
    if undo is not None:
        world.heap.after(fault.for_us, _end, world, fault, undo)


def _end(world: World, fault: Fault, undo: Undo) -> None:
    if not world.healing:
        world.note("fault over", fault.kind)
        undo()
