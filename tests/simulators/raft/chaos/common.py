"""Helpers shared by the fault injectors."""

from __future__ import annotations

from collections.abc import Callable

from graft.sim.faults import Fault, Undo
from graft.sim.network import both_ways
from graft.sim.rng import SplitMix
from tests.simulators.raft.member import SimulatedMember
from tests.simulators.raft.world import World

RaftInjector = Callable[[World, Fault, SplitMix], Undo | None]


def pick_victim(world: World, rng: SplitMix) -> SimulatedMember | None:
    """Pick a random running member, preferring the leader."""
    running = world.running()
    leader = world.leader()
    if leader is not None and rng.chance(350):
        return leader
    return rng.choice(running) if running else None


def cut_off(world: World, member: SimulatedMember, rng: SplitMix) -> Undo:
    """Cut all of a member's links, or only its outgoing ones."""
    others = [id for id in sorted(world.members) if id != member.id]
    pairs = both_ways([member.id], others) if rng.chance(700) else [(member.id, id) for id in others]
    world.network.cut(pairs)
    return lambda: world.network.heal(pairs)


def count_responses(world: World, name: str) -> Callable[[str], None]:
    """Return a callback that counts responses by reason."""

    def answered(reason: str) -> None:
        world.fired[f"{name}.{reason or 'done'}"] += 1

    return answered
