"""Fault selection and injection for simulated flows.

A fault is timed relative to an injection point: a step starting, taking effect or finishing. Faults therefore land
where they matter however long the flow sleeps, and removing one does not move the others. A fault-free baseline run
determines the injection points and steps.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, Protocol

from attrs import Factory, frozen

from graft.plan.sim_settings import (
    FREEZE,
    FULL_TIER_FAULTS,
    LOST_REPLY,
    NO_ANSWER,
    RUN_FAULTS,
    TARGETED_FAULTS,
    TASK_FAULTS,
)
from graft.sim.faults import Fault, Undo
from graft.sim.flow.cluster import FlowCluster
from graft.sim.flow.jobs import MockExecutors
from graft.sim.flow.steps import PREEMPTION, MockWorker
from graft.sim.flow.task_faults import PERMANENT, Access, TaskPoint
from graft.sim.network import PARTITION_SHAPES, RELIABLE, Rates
from graft.sim.rng import SplitMix, stream

MS: Final = 1000

DURATIONS: Final[dict[str, tuple[int, int]]] = {
    "crash": (50, 2_000),
    "outage": (8_000, 15_000),
    "pause": (200, 12_000),
    FREEZE: (8_000, 15_000),
    "partition": (300, 12_000),
    "lost_messages": (300, 5_000),
    "torn_write": (500, 2_000),
    "clock_jump": (0, 0),
    "executor_outage": (300, 12_000),
    "paused_run": (200, 5_000),
    "new_leader": (0, 2_000),
    "restart": (0, 0),
    "slow_disk": (1_000, 8_000),
    "full_disk": (300, 5_000),
    "failed_write": (500, 2_000),
    "rotten_entry": (500, 2_000),
    "lost_disk": (500, 3_000),
    "region_loss": (8_000, 15_000),
    "failover": (200, 2_000),  # the downtime of the old primary afterwards
    "forced_failover": (0, 2_000),  # the lag of the standby
}
"""The minimum and maximum duration of each cluster fault, in milliseconds."""

DOWN: Final = "away"
SUSPENDED: Final = "still"
"""The trace spans of a member that is down or paused: see `TraceLine.opens`."""

OPERATIONS: Final = ("write", "send", "apply")
"""The member operations that a crash can be injected before."""

STEP_FAULTS: Final = frozenset({"step_error", LOST_REPLY, PREEMPTION})
JOB_FAULTS: Final = frozenset({PREEMPTION, "executor_outage"})


@frozen
class RunProfile:
    """The fault targets that a run encountered.

    Attributes:
        point_count: The number of injection points.
        steps: The paths of the steps that ran on a worker.
        prompted: The paths of the steps that waited for an answer.
        operation_counts: The number of writes, sends and applies, by member and operation.
        jobs: The paths of the steps that ran on an external executor.
        task_points: The ways to disturb its real tasks, if it had no such fault itself.
        targets: The ways to cancel it, and to let one of its steps fail after its effect.
        timings: The ways to vary the timing of its real steps that could change its outcome.
        cleanup: The paths of the steps that its async flows awaited in `finally`, `except` or `__aexit__`.
        has_lost_wait: A wait ended without its answer, so other timings would bring other messages.
        accesses: What its real steps have used, by path and in starting order, if it had no fault inside a task.
    """

    point_count: int
    steps: tuple[str, ...]
    prompted: tuple[str, ...]
    operation_counts: Mapping[tuple[str, str], int]
    jobs: tuple[str, ...] = ()
    task_points: tuple[TaskPoint, ...] = ()
    targets: tuple[TaskPoint, ...] = ()
    timings: tuple[TaskPoint, ...] = ()
    cleanup: tuple[str, ...] = ()
    has_lost_wait: bool = False
    accesses: Mapping[str, Sequence[Access]] = Factory(dict)


def draw_faults(seed: int, profile: RunProfile, kinds: Sequence[str]) -> tuple[Fault, ...]:
    """Draw a seed's faults. Most seeds have one or two, which keeps traces short.

    Full-tier faults and freezes use separate streams, so the other faults are the same in both tiers and for saved
    seeds.
    """
    possible = [kind for kind in kinds if _is_possible(kind, profile)]
    common = [kind for kind in possible if kind not in FULL_TIER_FAULTS and kind != FREEZE]
    full_only = [kind for kind in possible if kind in FULL_TIER_FAULTS]
    faults = _draw_some(stream(seed, "faults"), common, (0, 1, 1, 1, 1, 2, 2, 2, 3, 5), profile, 1)
    faults += _draw_some(stream(seed, "full"), full_only, (0, 0, 1, 1, 2, 2, 3, 5), profile, len(faults) + 1)
    if FREEZE in possible:
        faults += _draw_some(
            stream(seed, FREEZE), [FREEZE], (0, 0, 0, 1) if faults else (0, 1), profile, len(faults) + 1
        )
    return faults


def _draw_some(
    rng: SplitMix, kinds: Sequence[str], counts: Sequence[int], course: RunProfile, first: int
) -> tuple[Fault, ...]:
    """Draw a number of faults chosen from `counts`, numbering them from `first`."""
    count = rng.choice(counts) if kinds else 0
    return tuple(_draw(str(number), rng.choice(kinds), course, rng) for number in range(first, first + count))


def _is_possible(kind: str, course: RunProfile) -> bool:
    if kind in TASK_FAULTS or kind in RUN_FAULTS or kind in TARGETED_FAULTS:  # these are taken in turn
        return False
    if kind in JOB_FAULTS:
        return bool(course.jobs)
    return bool(course.steps) if kind in STEP_FAULTS else bool(course.prompted) if kind == NO_ANSWER else True


def _draw(name: str, kind: str, course: RunProfile, rng: SplitMix) -> Fault:
    if kind == NO_ANSWER:
        return Fault(kind, name=name, step=rng.choice(course.prompted))
    if kind in STEP_FAULTS:
        times = rng.choice((1, 1, 2, PERMANENT)) if kind == "step_error" else rng.choice((1, 1, 2, 3))
        return Fault(kind, name=name, step=rng.choice(course.jobs if kind == PREEMPTION else course.steps), times=times)
    point, delay = rng.below(course.point_count), rng.choice((0, 5 * MS, 100 * MS, 1_000 * MS))
    for_us = rng.between(*DURATIONS[kind]) * MS
    return Fault(kind, rng.exponential(delay), for_us, rng.u64() >> 16, name, point)


# Injectors


class FaultTarget(Protocol):
    """The parts of a simulation that injectors act on."""

    cluster: FlowCluster
    steps: MockWorker
    executors: MockExecutors
    is_finished: bool

    @property
    def run(self) -> int: ...

    def log(
        self, text: str, member: str = "", *, fault: str = "", opens: str = "", closes: str = "", kind: str = ""
    ) -> None: ...


def inject(world: FaultTarget, fault: Fault, member: str) -> Undo | None:
    """Inject a fault and return its undo callback, or None if it found no target.

    `member` is where the injection point occurred, or "".
    """
    injector = world.cluster.tier.injectors.get(fault.kind) or _INJECTORS[fault.kind]
    return injector(world, fault, member, fault.rng())


def find_victim(world: FaultTarget, member: str, rng: SplitMix) -> str:
    """Pick a live target, preferring `member` and then the leader."""
    processes, leader = world.cluster.processes, world.cluster.leader
    roll = rng.below(10)
    if roll < 6 and member and processes[member].alive:
        return member
    if roll < 8 and leader is not None:
        return leader.id
    alive = [id for id, process in processes.items() if process.alive]
    return rng.choice(alive) if alive else ""


def _crash(world: FaultTarget, fault: Fault, member: str, rng: SplitMix) -> Undo | None:
    victim = fault.member or find_victim(world, member, rng)
    if not victim or not world.cluster.processes[victim].alive:
        return None
    world.log(
        "crashes" if fault.kind == "crash" else "goes down for a long outage", victim, fault=fault.name, opens=DOWN
    )
    world.cluster.power_off(world.cluster.processes[victim])
    return lambda: restart(world, victim)


def restart(world: FaultTarget, victim: str) -> None:
    if not world.cluster.processes[victim].alive and victim not in world.cluster.destroyed:
        world.log("restarts", victim, closes=DOWN)
        world.cluster.restart(victim)


def torn_write(world: FaultTarget, fault: Fault, member: str, rng: SplitMix) -> Undo | None:
    """Tear a member's next log write, provided that all other logs are intact."""
    victim, processes = find_victim(world, member, rng), world.cluster.processes
    if not victim or any(
        process.tears_next_write or process.store.damaged(1, 1 << 40) for process in processes.values()
    ):
        return None
    process = processes[victim]
    process.tears_next_write = True
    world.log("will crash during its next log write", victim, fault=fault.name)

    def undo() -> None:
        process.tears_next_write = False
        restart(world, victim)

    return undo


def _pause(world: FaultTarget, fault: Fault, member: str, rng: SplitMix) -> Undo | None:
    victim = find_victim(world, member, rng)
    if not victim or world.cluster.processes[victim].is_paused:
        return None
    process = world.cluster.processes[victim]
    process.is_paused = True
    is_frozen = fault.kind == FREEZE
    world.log("freezes with all its steps" if is_frozen else "is suspended", victim, fault=fault.name, opens=SUSPENDED)
    thaw = world.steps.freeze(process) if is_frozen else lambda: None

    def undo() -> None:
        if process.alive:
            world.log("resumes", victim, closes=SUSPENDED)
            thaw()
            process.resume()

    return undo


def _partition(world: FaultTarget, fault: Fault, member: str, rng: SplitMix) -> Undo | None:
    members, network = list(world.cluster.processes), world.cluster.network
    pairs = PARTITION_SHAPES[rng.choice(sorted(PARTITION_SHAPES))](members, rng) if len(members) > 1 else []
    if not pairs:
        return None
    network.cut(pairs)
    links = ", ".join(f"{source} → {target}" for source, target in pairs)
    world.log(f"a network partition blocks {links}", fault=fault.name)

    def undo() -> None:
        network.heal(pairs)
        world.log("the network partition heals")

    return undo


def _lost_messages(world: FaultTarget, fault: Fault, member: str, rng: SplitMix) -> Undo | None:
    network = world.cluster.network
    if network.rates is not RELIABLE:
        return None
    network.rates = Rates(drop=rng.between(50, 400), duplicate=rng.between(0, 300), delay_us=rng.between(1, 50) * MS)
    world.log("the network drops, delays and duplicates messages", fault=fault.name)

    def undo() -> None:
        network.rates = RELIABLE
        world.log("the network recovers")

    return undo


def _clock_jump(world: FaultTarget, fault: Fault, member: str, rng: SplitMix) -> Undo | None:
    """Step all wall clocks. Stepping only one would have no effect: see `graft.member.cluster.clocks`."""
    minutes = rng.choice((-1440, -60, -5, 5, 60, 1440))
    for clock in world.cluster.clocks.values():
        clock.ahead_ms += minutes * 60_000
    direction = "ahead" if minutes > 0 else "back"
    world.log(f"all clocks jump {direction} by {abs(minutes)} min", fault=fault.name)
    return lambda: None


def _executor_outage(world: FaultTarget, fault: Fault, member: str, rng: SplitMix) -> Undo | None:
    """Cut the members off from the executors. Half of these outages outlast `confirm_timeout`."""
    executors = world.executors
    if not executors.is_reachable or not executors.has_jobs:
        return None
    executors.is_reachable = False
    world.log("the executors become unreachable", fault=fault.name)
    if rng.chance(500):
        world.cluster.heap.after(fault.for_us // 2, executors.exceed_confirm_timeout)

    def undo() -> None:
        world.log("the executors are reachable again")
        executors.recover()

    return undo


_INJECTORS: Final[dict[str, Callable[[Any, Fault, str, SplitMix], Undo | None]]] = {
    "crash": _crash,
    "outage": _crash,
    "pause": _pause,
    FREEZE: _pause,
    "partition": _partition,
    "lost_messages": _lost_messages,
    "torn_write": torn_write,
    "clock_jump": _clock_jump,
    "executor_outage": _executor_outage,
}
