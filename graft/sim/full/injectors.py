"""Full-tier fault injectors for disks, membership, leadership and paused runs.

Faults that destroy synced data are injected only while all members are voters with intact disks, so that a committed
entry never loses all its copies.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from graft.engine.commands import PauseRun, UnpauseRun
from graft.sim.faults import Fault, Undo
from graft.sim.flow.faults import DOWN, MS, FaultTarget, find_victim, restart, torn_write
from graft.sim.rng import SplitMix

if TYPE_CHECKING:
    from graft.sim.full.process import TrioProcess

SLOW_MS: Final = (20, 200, 1_500, 6_000)  # mean write latencies of a slow disk
JOIN_US: Final = 500_000  # interval between join attempts
DOWNTIME_US: Final = 1_000_000  # mean downtime of a graceful restart
TERM_US: Final = 100_000  # mean interval between leadership transfers


def _pick_process(world: FaultTarget, member: str, rng: SplitMix) -> TrioProcess | None:
    """Pick a live target process."""
    victim = find_victim(world, member, rng)
    return _process(world, victim) if victim else None


def _process(world: FaultTarget, member: str) -> TrioProcess:
    process: TrioProcess = world.cluster.processes[member]  # type: ignore[assignment]
    return process


def _can_lose(world: FaultTarget) -> bool:
    """Return whether one copy can be lost: all members are intact voters in the same non-joint configuration."""
    members = [_process(world, id) for id in world.cluster.processes]
    if len(members) == 1:
        return False
    configuration = members[0].member.configuration
    return not configuration.joint and all(
        process.alive
        and process.is_voter
        and process.member.configuration == configuration
        and not process.tears_next_write
        and not process.store.damaged(1, 1 << 40)
        for process in members
    )


def _slow_disk(world: FaultTarget, fault: Fault, member: str, rng: SplitMix) -> Undo | None:
    process = _pick_process(world, member, rng)
    if process is None or process.disk.slow_us:
        return None
    process.disk.slow_us = rng.choice(SLOW_MS) * MS
    world.log("has a slow disk", process.id, fault=fault.name)

    def undo() -> None:
        process.disk.slow_us = 0

    return undo


def _full_disk(world: FaultTarget, fault: Fault, member: str, rng: SplitMix) -> Undo | None:
    process = _pick_process(world, member, rng)
    if process is None or process.store.is_full:
        return None
    process.store.is_full = True
    world.log("has a full disk", process.id, fault=fault.name)

    def undo() -> None:
        if process.alive:
            process.store.is_full = False
            world.log("has free disk space again", process.id)

    return undo


def _failed_write(world: FaultTarget, fault: Fault, member: str, rng: SplitMix) -> Undo | None:
    """Fail the next write, then reboot the member so that it reads what actually reached the disk."""
    process = _pick_process(world, member, rng)
    if process is None or process.store.pending_fault:
        return None
    process.store.pending_fault, process.store.failed_write_persists = rng.choice(("eio", "fsync")), rng.chance(500)
    world.log("will fail its next write", process.id, fault=fault.name)

    def undo() -> None:
        process.store.pending_fault = ""
        if process.alive and process.store.has_failed:  # it has not seen the failure yet
            world.cluster.heap.after(JOIN_US, undo)
        else:
            restart(world, process.id)

    return undo


def _rotten_entry(world: FaultTarget, fault: Fault, member: str, rng: SplitMix) -> Undo | None:
    """Corrupt a log entry, preferably an unapplied one, because startup reads only those."""
    process = _pick_process(world, member, rng)
    if process is None or not _can_lose(world):
        return None
    world.cluster.power_off(process)
    bounds = process.store.bounds()
    if bounds.last >= bounds.first:
        process.store.rot(rng.between(min(bounds.applied + 1, bounds.last), bounds.last))
    world.log("crashes with a corrupt log entry", process.id, fault=fault.name, opens=DOWN)
    return lambda: restart(world, process.id)


def _torn_write(world: FaultTarget, fault: Fault, member: str, rng: SplitMix) -> Undo | None:
    """Tear a write. This counts as data loss, since a torn entry looks like a corrupted acknowledged one."""
    return torn_write(world, fault, member, rng) if _can_lose(world) else None


def _lost_disk(world: FaultTarget, fault: Fault, member: str, rng: SplitMix) -> Undo | None:
    process = _pick_process(world, member, rng)
    if process is None or len(world.cluster.processes) < 3 or not _can_lose(world):
        return None
    world.cluster.power_off(process)
    process.lose_disk()
    world.log("crashes and loses its disk", process.id, fault=fault.name, opens=DOWN)

    def undo() -> None:
        restart(world, process.id)
        _join(world, process.id, rng)

    return undo


def _join(world: FaultTarget, member: str, rng: SplitMix) -> None:
    """Retry joining until the member is a voter again."""
    newcomer = _process(world, member)
    if newcomer.is_voter or world.is_finished:
        return
    others = [_process(world, id) for id in world.cluster.processes if id != member]
    if newcomer.alive and (alive := [other for other in others if other.alive]):
        rng.choice(alive).admit(newcomer)
    world.cluster.heap.after(JOIN_US, _join, world, member, rng)


def _new_leader(world: FaultTarget, fault: Fault, member: str, rng: SplitMix) -> Undo | None:
    if world.cluster.leader is None or len(world.cluster.processes) == 1:
        return None
    world.log("leadership is transferred repeatedly", fault=fault.name)
    until = world.cluster.heap.now_us + fault.for_us
    _transfer_leadership(world, until, rng)
    return lambda: None


def _restart(world: FaultTarget, fault: Fault, member: str, rng: SplitMix) -> Undo | None:
    process = _pick_process(world, member, rng)
    if process is None:
        return None

    def stopped() -> None:
        world.log("has stopped", process.id, opens=DOWN)
        world.cluster.power_off(process)
        world.cluster.heap.after(rng.exponential(DOWNTIME_US), restart, world, process.id)

    process.stop(stopped)
    world.log("starts a graceful shutdown", process.id, fault=fault.name)
    return lambda: None


def _transfer_leadership(world: FaultTarget, until: int, rng: SplitMix) -> None:
    leader, heap = world.cluster.leader, world.cluster.heap
    if leader is not None:
        target = rng.choice([member for member in world.cluster.processes if member != leader.id])
        _process(world, leader.id).transfer_leadership(target)
    if heap.now_us < until:
        heap.after(rng.exponential(TERM_US), _transfer_leadership, world, until, rng)


def _paused_run(world: FaultTarget, fault: Fault, member: str, rng: SplitMix) -> Undo | None:
    """Pause the run. It is resumed only after the pause is acknowledged, or a retried pause could arrive last."""
    run, conditions = world.run, list[str]()
    if not run:
        return None

    def reached(condition: str) -> None:
        conditions.append(condition)
        if len(conditions) == 2:
            world.cluster.submit(UnpauseRun(run), lambda applied: None)
            world.log("the run is resumed")

    world.cluster.submit(PauseRun(run, "person"), lambda applied: reached("paused"))
    world.log("an operator pauses the run", fault=fault.name, kind="operator")
    return lambda: reached("over")


INJECTORS: Final[dict[str, Callable[[FaultTarget, Fault, str, SplitMix], Undo | None]]] = {
    "paused_run": _paused_run,
    "new_leader": _new_leader,
    "restart": _restart,
    "slow_disk": _slow_disk,
    "full_disk": _full_disk,
    "failed_write": _failed_write,
    "rotten_entry": _rotten_entry,
    "lost_disk": _lost_disk,
    "torn_write": _torn_write,
}
