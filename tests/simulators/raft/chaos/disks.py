"""Slow, full, failing, corrupt and rolled-back disks."""

from __future__ import annotations

from graft.sim.faults import Fault, Undo
from graft.sim.rng import SplitMix
from tests.simulators.raft.chaos.common import RaftInjector, pick_victim
from tests.simulators.raft.member import SimulatedMember
from tests.simulators.raft.world import World


def _slow(world: World, fault: Fault, rng: SplitMix) -> Undo | None:
    victim = pick_victim(world, rng)
    if victim is None:
        return None
    faults, extra = victim.disk.faults, rng.between(5_000, 1_000_000)
    faults.slow_us += extra
    world.fired["disk.slow"] += 1

    def revert() -> None:
        faults.slow_us -= extra

    return revert


def _full(world: World, fault: Fault, rng: SplitMix) -> Undo | None:
    victim = pick_victim(world, rng)
    if victim is None:
        return None
    faults = victim.disk.faults
    faults.full = True

    def revert() -> None:
        faults.full = False

    return revert


def _eio(world: World, fault: Fault, rng: SplitMix) -> None:
    victim = pick_victim(world, rng)
    if victim is not None:
        victim.disk.faults.fail = "eio"


def _fsync(world: World, fault: Fault, rng: SplitMix) -> None:
    victim = pick_victim(world, rng)
    if victim is not None and world.context.can_lose(victim.id):
        victim.disk.faults.fail = "fsync"


def _rot(world: World, fault: Fault, rng: SplitMix) -> None:
    """Corrupt a few synced entries."""
    victim = pick_victim(world, rng)
    if victim is None or not victim.image.terms or not world.context.can_lose(victim.id):
        return
    image = victim.image
    last = min(image.last, victim.watch.last)
    low = image.first if rng.chance(300) else max(image.first, last - 5)
    if low <= last:
        image.corrupt_entries({rng.between(low, last) for _ in range(rng.between(1, 3))})
        world.fired["disk.rot"] += 1
        _expose_damage(victim, rng)


def _expose_damage(victim: SimulatedMember, rng: SplitMix) -> None:
    """Expose the damage by a restart or a scrub, or leave it to be found by a read."""
    if rng.chance(500):
        victim.crash()
        victim.restart_after(rng.between(20_000, 400_000))
    elif rng.chance(300):
        victim.process.call_later(0, victim.scrub)


def _misdirected(world: World, fault: Fault, rng: SplitMix) -> None:
    """Misdirect a write, which may expose an older entry with a valid checksum."""
    victim = pick_victim(world, rng)
    if victim is None or len(victim.image.terms) < 2 or not world.context.can_lose(victim.id):
        return
    image = victim.image
    log = range(image.first, min(image.last, victim.watch.last) + 1)
    overwritten = image.overwritten()
    needed = [index for index in overwritten if index > image.applied]  # applied entries are rarely read
    slots = rng.sample(needed or overwritten or list(log), 1) + rng.sample(log, 2)
    if len(log) < 2:
        return
    index, onto = slots[0], next(slot for slot in slots[1:] if slot != slots[0])
    world.fired["disk.misdirected"] += 1
    if image.misdirect(index, onto):
        world.fired["disk.misdirected_stale"] += 1
    _expose_damage(victim, rng)


def _rolled_back(world: World, fault: Fault, rng: SplitMix) -> None:
    """Restore a copy of the store from before the last restart."""
    victim = pick_victim(world, rng)
    if victim is None:
        return
    identity, copy = victim.identity, victim.image.copy()
    victim.crash()
    victim.restart_after(20_000)

    def roll_back() -> None:
        if not world.healing and victim.identity == identity and victim.alive and world.context.can_lose(victim.id):
            world.fired["disk.rolled_back"] += 1
            victim.crash()
            victim.disk.image = copy
            victim.start()

    world.heap.after(20_000 + fault.for_us, roll_back)


INJECTORS: dict[str, RaftInjector] = {
    "disk.slow": _slow,
    "disk.full": _full,
    "disk.eio": _eio,
    "disk.fsync": _fsync,
    "disk.rot": _rot,
    "disk.misdirected": _misdirected,
    "disk.rolled_back": _rolled_back,
}
