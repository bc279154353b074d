"""Trials in which the streams of an app's workers drop or are partitioned, while its runs compete for mutexes."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from attrs import evolve

from graft.plan import Concurrency, Node
from graft.plan.calls import is_function
from graft.sim.faults import Fault
from graft.sim.rng import SplitMix, stream
from tests.simulators.engine.apps.faults import draw_app, start_run
from tests.simulators.engine.apps.reclaims import ReclaimWorld
from tests.simulators.engine.apps.world import LEASE_MS, AppWorker
from tests.simulators.engine.plans import POOLS
from tests.simulators.engine.trial import Trial
from tests.simulators.engine.world import MS

MAX_FAULTS: Final = 6


def draw_streams(seed: int) -> Trial:
    """Draw a seed's trial of an app, and add mutexes and the faults of streams."""
    trial = draw_app(seed)
    rng = stream(seed, "streams")
    blocks = (evolve(block, nodes=tuple(_with_mutex(node, rng) for node in block.nodes)) for block in trial.plan.blocks)
    plan = evolve(trial.plan, blocks=tuple(blocks))
    faults = list(trial.faults)
    for _ in range(rng.between(2, MAX_FAULTS)):
        faults.append(Fault(rng.choice(list(INJECTORS)), rng.below(1000) * MS, seed=rng.u64() >> 32))
    faults.sort(key=lambda fault: fault.delay_us)
    return evolve(trial, plan=plan, faults=tuple(faults), has_reclaims=True)


def _with_mutex(node: Node, rng: SplitMix) -> Node:
    if not node.action.is_task or is_function(node) or rng.chance(600):
        return node
    if rng.chance(500):
        return evolve(node, uses=((POOLS[0].name, POOLS[0].limit),))
    return evolve(node, concurrency=Concurrency(("const", "k")))


def inject(world: ReclaimWorld, fault: Fault) -> None:
    """Start a run, and apply a fault to the worker that next starts a task. Another worker may compete with it."""
    rng = fault.rng()

    def cut(worker: AppWorker) -> None:
        world.fired[fault.kind] += 1
        INJECTORS[fault.kind](world, worker, rng)
        if rng.chance(400):
            world.add_worker(worker.release)

    world.pending_cuts.append(cut)
    start_run(world, rng)


def drop_stream(world: ReclaimWorld, worker: AppWorker, rng: SplitMix) -> None:
    """Close a worker's stream, and some of the next ones, which may be in the middle of reclaiming."""
    world.disconnect(worker)
    for _ in range(rng.below(4)):
        world.call_later(rng.below(400), world.disconnect, worker)


def partition_worker(world: ReclaimWorld, worker: AppWorker, rng: SplitMix) -> None:
    world.partition(worker, rng.below(3 * (LEASE_MS + world.grace_ms)))


INJECTORS: Final[dict[str, Callable[[ReclaimWorld, AppWorker, SplitMix], None]]] = {
    injector.__name__: injector for injector in (drop_stream, partition_worker)
}
