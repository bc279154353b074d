"""Network partitions, congestion, loss and duplication."""

from __future__ import annotations

from graft.sim.faults import Fault, Undo
from graft.sim.network import PARTITION_SHAPES, Rates, both_ways
from graft.sim.rng import SplitMix
from tests.simulators.raft.chaos.common import RaftInjector
from tests.simulators.raft.world import World


def _partition(world: World, fault: Fault, rng: SplitMix) -> Undo | None:
    members = sorted(world.members)
    pairs = PARTITION_SHAPES[fault.kind.removeprefix("partition.")](members, rng)
    leader = world.leader()
    if fault.kind == "partition.isolate" and leader is not None and rng.chance(400):
        pairs = both_ways([leader.id], [m for m in members if m != leader.id])
    if pairs:
        world.fired[fault.kind] += 1
    world.network.cut(pairs)
    return lambda: world.network.heal(pairs)


def _some_pairs(world: World, rng: SplitMix) -> list[tuple[str, str]]:
    members = sorted(world.members)
    pairs = [(a, b) for a in members for b in members if a != b]
    return rng.sample(pairs, rng.between(1, len(pairs)))


def _clog(world: World, fault: Fault, rng: SplitMix) -> None:
    """Clog some links, and release them one by one at random times."""
    pairs = _some_pairs(world, rng)
    world.network.clog(pairs)

    def free(pair: tuple[str, str]) -> None:
        if not world.healing:
            world.network.unclog([pair])

    for pair in pairs:
        world.heap.after(fault.for_us * rng.between(200, 1000) // 1000, free, pair)


def _deaf(world: World, fault: Fault, rng: SplitMix) -> Undo | None:
    pairs = _some_pairs(world, rng)
    world.network.drop_responses(pairs)
    return lambda: world.network.restore_responses(pairs)


def _storm(world: World, fault: Fault, rng: SplitMix) -> Undo | None:
    before = world.network.rates
    world.fired[fault.kind] += 1
    world.network.rates = Rates(
        drop=rng.between(0, 300),
        duplicate=rng.between(0, 500),
        delay_us=rng.between(1_000, 100_000),
        queue=rng.choice((2, 20, 1_000_000)),
    )

    def revert() -> None:
        world.network.rates = before

    return revert


def _flap(world: World, fault: Fault, rng: SplitMix) -> None:
    """Repeatedly cut and heal one member's links."""
    members = sorted(world.members)
    victim = rng.choice(members)
    pairs = both_ways([victim], [m for m in members if m != victim])
    end = world.now() + fault.for_us
    world.fired[fault.kind] += 1
    down = False

    def flip() -> None:
        nonlocal down
        if world.healing:
            return
        (world.network.heal if down else world.network.cut)(pairs)
        down = not down
        if down or world.now() < end:
            world.heap.after(rng.between(20_000, 300_000), flip)

    flip()


def _echo(world: World, fault: Fault, rng: SplitMix) -> None:
    """Isolate the leader, then redeliver old messages from one follower."""
    leader = world.leader()
    others = [m for m in world.running() if m is not leader]
    if leader is None or not others:
        return
    echo = (rng.choice(others).id, leader.id)
    members = [id for id in sorted(world.members) if id != leader.id]
    pairs = [pair for pair in both_ways([leader.id], members) if pair != echo]
    world.network.record(echo)

    def cut_off() -> None:
        if not world.healing:
            world.fired[fault.kind] += 1
            world.network.cut(pairs)
            world.network.replay(echo, fault.for_us)
            world.heap.after(fault.for_us, revert)

    def revert() -> None:
        if not world.healing:
            world.network.heal(pairs)

    world.heap.after(rng.between(50_000, 400_000), cut_off)


INJECTORS: dict[str, RaftInjector] = {
    **{f"partition.{shape}": _partition for shape in PARTITION_SHAPES},
    "net.clog": _clog,
    "net.deaf": _deaf,
    "net.storm": _storm,
    "net.flap": _flap,
    "net.echo": _echo,
}
