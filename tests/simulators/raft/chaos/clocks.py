"""Clock jumps and drift."""

from __future__ import annotations

from graft.sim.faults import Fault, Undo
from graft.sim.rng import SplitMix
from tests.simulators.raft.chaos.common import RaftInjector, cut_off
from tests.simulators.raft.world import World

JUMPS_US = {
    "clock.jump": (-300_000, -20_000, 20_000, 300_000, 3_000_000, 3_600_000_000),  # far ahead models a suspend
    "clock.jump_back": (-1_000_000, -5_000_000),  # beyond any timeout: may delay the member, but must be safe
}


def _jump(world: World, fault: Fault, rng: SplitMix) -> None:
    victim = world.members[rng.choice(sorted(world.members))]
    victim.clock.jump(world.now(), rng.choice(JUMPS_US[fault.kind]))
    victim.clock_changed()
    world.fired[fault.kind] += 1


def _drift(world: World, fault: Fault, rng: SplitMix) -> Undo | None:
    """Change a clock's rate. With lease reads, stay within half of the configured maximum drift."""
    victim = world.members[rng.choice(sorted(world.members))]
    plan = world.plan
    max_ppm = int(plan.max_clock_drift * 1_000_000 / 2.2) if plan.lease_reads else 400_000
    victim.clock.set_drift(world.now(), rng.between(-max_ppm, max_ppm))
    victim.clock_changed()
    world.fired["clock.drift"] += 1

    def revert() -> None:
        victim.clock.set_drift(world.now(), 0)
        victim.clock_changed()

    return revert


def _lease_end(world: World, fault: Fault, rng: SplitMix) -> Undo | None:
    """Isolate the leader under worst-case drift, and read from it until its lease must have expired."""
    leader, plan = world.leader(), world.plan
    if leader is None:
        return None
    max_ppm = int(plan.max_clock_drift * 1_000_000 / 2.2)
    before = {member.id: member.clock.drift_ppm for member in world.members.values()}
    for member in world.members.values():
        member.clock.set_drift(world.now(), -max_ppm if member is leader else max_ppm)
        member.clock_changed()
    undo = cut_off(world, leader, rng)
    world.fired[fault.kind] += 1
    for at in range(0, 2 * int(plan.election_seconds * 1_000_000), 6_000):
        leader.process.call_later(at, leader.service.read, "k0", 0, True, lambda answer: None)

    def revert() -> None:
        undo()
        for id, drift in before.items():
            world.members[id].clock.set_drift(world.now(), drift)
            world.members[id].clock_changed()

    return revert


INJECTORS: dict[str, RaftInjector] = {
    "clock.jump": _jump,
    "clock.jump_back": _jump,
    "clock.drift": _drift,
    "clock.lease_end": _lease_end,
}
