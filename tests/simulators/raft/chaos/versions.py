"""Software upgrades and downgrades."""

from __future__ import annotations

from graft.raft import events as ev
from graft.sim.faults import Fault, Undo
from graft.sim.rng import SplitMix
from tests.simulators.raft.chaos.common import RaftInjector, count_responses, cut_off, pick_victim
from tests.simulators.raft.member import SimulatedMember
from tests.simulators.raft.world import World

AT_THE_SAME_TIME = 500  # per mille of downgrades that race with a version change


def _replace_program(world: World, member: SimulatedMember, program: int, outage_us: int) -> None:
    member.crash()
    member.program = program
    member.restart_after(outage_us)


def _upgrade(world: World, fault: Fault, rng: SplitMix) -> None:
    victim = pick_victim(world, rng)
    if victim is not None and victim.program == 1:
        world.fired["version.upgrade"] += 1
        _replace_program(world, victim, 2, fault.for_us)


def _downgrade(world: World, fault: Fault, rng: SplitMix) -> None:
    """Downgrade a member while no log has the new version. A concurrent version change makes it stop."""
    victim = pick_victim(world, rng)
    if victim is not None and victim.program == 2 and world.context.newest_version() == 1:
        world.fired["version.downgrade"] += 1
        if rng.chance(AT_THE_SAME_TIME):
            _enable(world, fault, rng)
        _replace_program(world, victim, 1, fault.for_us)


def _roll(world: World, fault: Fault, rng: SplitMix) -> None:
    """Upgrade the members one at a time, then raise the cluster version."""

    def next_one(rest: list[str]) -> None:
        if world.healing:
            return
        if not rest:
            world.fired["version.roll"] += 1
            _enable(world, fault, rng)
            return
        member = world.members[rest[0]]
        if member.program == 1:
            if member.alive:
                _replace_program(world, member, 2, fault.for_us)
            else:
                member.program = 2
        world.heap.after(2 * fault.for_us, next_one, rest[1:])

    next_one(sorted(world.members))


def _enable(world: World, fault: Fault, rng: SplitMix) -> None:
    for leader in world.leaders():
        world.fired["version.enable"] += 1
        leader.request(lambda number: ev.VersionRequested(number, 2), count_responses(world, "version"))


def _enable_cut_off(world: World, fault: Fault, rng: SplitMix) -> Undo | None:
    """Raise the version on an isolated leader, which must later roll it back."""
    leader = world.leader()
    if leader is None:
        return None
    undo = cut_off(world, leader, rng)
    world.fired["version.enable_cut_off"] += 1
    leader.request(lambda number: ev.VersionRequested(number, 2), count_responses(world, "version"))
    return undo


INJECTORS: dict[str, RaftInjector] = {
    "version.upgrade": _upgrade,
    "version.downgrade": _downgrade,
    "version.roll": _roll,
    "version.enable": _enable,
    "version.enable_cut_off": _enable_cut_off,
}
