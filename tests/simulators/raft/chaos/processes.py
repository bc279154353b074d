"""Process crashes, pauses and disk wipes."""

from __future__ import annotations

from graft.raft import events as ev
from graft.sim.faults import Fault, Undo
from graft.sim.network import both_ways
from graft.sim.rng import SplitMix
from tests.simulators.raft.chaos.common import RaftInjector, pick_victim
from tests.simulators.raft.member import SimulatedMember
from tests.simulators.raft.world import World

FUSES = ("Persist", "Send", "ApplyEntries", "WriteChunk", "SwitchToSnapshot", "TakeSnapshot", "PurgeLog")
"""The effects that crashes target by name. A countdown crash can precede any effect."""


def _crash(world: World, fault: Fault, rng: SplitMix) -> None:
    victim = pick_victim(world, rng)
    if victim is not None:
        world.fired[fault.kind] += 1
        victim.crash()
        victim.restart_after(fault.for_us)


def _crash_loop(world: World, fault: Fault, rng: SplitMix) -> None:
    victim = pick_victim(world, rng)
    end = world.now() + fault.for_us

    def crash_again(member: SimulatedMember) -> None:
        if world.healing or world.now() > end:
            return
        world.fired["process.crash_loop"] += 1
        member.crash()
        member.restart_after(rng.between(5_000, 60_000))
        world.heap.after(rng.between(65_000, 250_000), crash_again, member)

    if victim is not None:
        crash_again(victim)


def _crash_at_effect(world: World, fault: Fault, rng: SplitMix) -> None:
    """Crash a process between two effects."""
    victim = pick_victim(world, rng)
    if victim is not None:
        if rng.chance(300):
            victim.crash_after_effects(rng.between(1, 12), fault.for_us)
        elif rng.chance(300):
            victim.crash_before_effect(rng.choice(FUSES[:3]), fault.for_us)
        else:  # a rare effect: arm every member, and provoke it with a compaction
            effect = rng.choice(FUSES[3:])
            for member in world.running():
                member.crash_before_effect(effect, fault.for_us)
                member.deliver(ev.CompactionRequested(member.image.applied, force=True))


def _crash_at(world: World, fault: Fault, rng: SplitMix) -> None:
    """Crash a process at a named point: see `SimulatedMember.crash_at`."""
    victim = pick_victim(world, rng)
    if victim is not None:
        victim.crash_at(fault.kind.removeprefix("process.crash_at_"), fault.for_us)


def _crash_in_recovery(world: World, fault: Fault, rng: SplitMix) -> None:
    victim = pick_victim(world, rng)
    if victim is None:
        return
    victim.crash()
    identity = victim.identity

    def restart() -> None:
        if not world.healing and not victim.alive and victim.identity == identity:
            world.fired["process.crash_in_recovery"] += 1
            victim.start()
            victim.crash_after_effects(rng.between(1, 4), fault.for_us)

    world.heap.after(fault.for_us, restart)


def _all_at_once(world: World, fault: Fault, rng: SplitMix) -> None:
    world.fired["process.all_at_once"] += 1
    for member in world.running():
        member.crash()
        member.restart_after(fault.for_us + rng.below(50_000))


def _bridge_crash(world: World, fault: Fault, rng: SplitMix) -> None:
    """Leave the leader with a bare majority, then restart one of its followers on the other side of the partition.

    That follower has forgotten its lease promise, and meets members that are campaigning.
    """
    leader = world.leader()
    if leader is None:
        return
    voters = [m.id for m in leader.watch.configuration.members if m.role == "voter" and m.id != leader.id]
    with_leader = rng.sample(voters, (len(voters) + 1) // 2)  # just enough for a quorum
    others = [id for id in sorted(world.members) if id != leader.id and id not in with_leader]
    pairs = both_ways([leader.id], others)
    world.network.cut(pairs)
    timeout = int(world.plan.election_seconds * 1_000_000)

    def crash() -> None:
        if world.healing or not with_leader:
            return
        bridge = world.members[rng.choice(with_leader)]
        if bridge.alive:
            world.fired["process.bridge_crash"] += 1
            bridge.crash()
            bridge.restart_after(fault.for_us)
            change_sides = both_ways([leader.id], [bridge.id])
            world.network.cut(change_sides)
            pairs.extend(change_sides)
            if rng.chance(600):  # it has the best log on that side, so it can win immediately
                world.heap.after(fault.for_us + 1_000, force, bridge)
        world.heap.after(rng.between(timeout // 2, 3 * timeout), revert)

    def force(bridge: SimulatedMember) -> None:
        if bridge.alive and not world.healing:
            bridge.deliver(ev.CampaignRequested())

    def revert() -> None:
        if not world.healing:
            world.network.heal(pairs)

    world.heap.after(rng.between(timeout, 3 * timeout), crash)


def _pause(world: World, fault: Fault, rng: SplitMix) -> Undo | None:
    victim = world.leader() if rng.chance(500) else None
    victim = victim or pick_victim(world, rng)
    if victim is None:
        return None
    world.fired["process.pause"] += 1
    return victim.process.pause()


def _wipe(world: World, fault: Fault, rng: SplitMix) -> None:
    victim = pick_victim(world, rng)
    if victim is not None and world.context.can_lose(victim.id):
        world.fired["process.wipe"] += 1
        victim.wipe()


INJECTORS: dict[str, RaftInjector] = {
    "process.crash": _crash,
    "process.outage": _crash,
    "process.crash_loop": _crash_loop,
    "process.crash_at_effect": _crash_at_effect,
    "process.crash_at_sync": _crash_at,
    "process.crash_at_apply": _crash_at,
    "process.crash_at_order": _crash_at,
    "process.crash_at_write": _crash_at,
    "process.crash_at_word": _crash_at,
    "process.crash_in_recovery": _crash_in_recovery,
    "process.all_at_once": _all_at_once,
    "process.pause": _pause,
    "process.bridge_crash": _bridge_crash,
    "process.wipe": _wipe,
}
