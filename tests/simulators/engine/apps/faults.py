"""The trials of an app, the injectors of their faults, and the healing that follows."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from attrs import evolve

from graft.engine.commands import MoveRun, PauseQueue
from graft.plan import Node
from graft.plan.actions import PythonAction
from graft.reasons import parse_reason
from graft.sim.faults import Fault
from graft.sim.rng import SplitMix, stream
from tests.simulators.engine import injectors
from tests.simulators.engine.apps.checks import APP, is_parked_by_release
from tests.simulators.engine.apps.customers import change_customer, check_customers, with_customers
from tests.simulators.engine.apps.queues import QUEUES, with_pauses
from tests.simulators.engine.apps.ramps import RAMP_INJECTORS, with_ramps
from tests.simulators.engine.apps.redos import redo, with_redos
from tests.simulators.engine.apps.scripts import as_async
from tests.simulators.engine.apps.world import CANCELLED, FIRST_RELEASE, LEASE_MS, AppWorker, AppWorld
from tests.simulators.engine.plans import without_check_delays
from tests.simulators.engine.trial import Trial, draw
from tests.simulators.engine.world import MS, key_of

UNSUPPORTED: Final = ("schedule", "upgrade")
"""The ordinary faults that releases replace."""

MAX_FAULTS: Final = 12
DRAINS_MS: Final = (0, 20, 500)
CHECK: Final = Node("check", PythonAction("m:check"))
UNDO: Final = Node("undo", PythonAction("m:undo"))


def draw_app(seed: int) -> Trial:
    """Draw a seed's ordinary trial, then add the faults of workers and releases, and more `once` steps."""
    trial = draw(seed)
    rng = stream(seed, "app")
    if rng.chance(500):
        plan = as_async(trial.plan)
    else:
        blocks = (
            evolve(block, nodes=tuple(_with_once(node, rng) for node in block.nodes)) for block in trial.plan.blocks
        )
        plan = evolve(trial.plan, blocks=tuple(blocks))

    kinds = [kind for kind in INJECTORS if rng.chance(600)] + ["release", "start_run"]
    span_ms = rng.choice((300, 1500, 4000))
    faults = [fault for fault in trial.faults if fault.kind not in UNSUPPORTED]
    for _ in range(rng.between(1, MAX_FAULTS)):
        faults.append(Fault(rng.choice(kinds), rng.below(span_ms) * MS, seed=rng.u64() >> 32))
    faults.sort(key=lambda fault: fault.delay_us)
    if rng.chance(750):
        blocks = (evolve(block, nodes=without_check_delays(block.nodes)) for block in plan.blocks)
        plan = evolve(plan, blocks=tuple(blocks))
    trial = with_pauses(evolve(trial, plan=plan, faults=tuple(faults), is_flat=False, is_app=True), span_ms)
    trial = with_ramps(with_redos(trial, span_ms), span_ms)
    return with_customers(trial, span_ms)


def _with_once(node: Node, rng: SplitMix) -> Node:
    if not node.action.is_task or node.retry or node.cache or node.expands or rng.chance(600):
        return node
    return evolve(node, effect="once", check=rng.choice((CHECK, CHECK, None)), undo=rng.choice((UNDO, None)))


def set_up(world: AppWorld) -> None:
    """Add a second member, and the first workers. In some trials, the first run starts before them."""
    rng = stream(world.trial.seed, "set-up")
    world.register("b")
    for _ in range(rng.between(1, 2)):
        if rng.chance(200):
            world.call_later(rng.below(100), world.add_worker, FIRST_RELEASE)
        else:
            world.add_worker(FIRST_RELEASE)


def inject(world: AppWorld, fault: Fault) -> None:
    if fault.kind in INJECTORS:
        world.fired[fault.kind] += 1
        INJECTORS[fault.kind](world, fault.rng())
    elif fault.kind == "pause_queue":
        world.fired[fault.kind] += 1
        pause_queue(world, fault.rng())
    elif fault.kind in RAMP_INJECTORS:
        RAMP_INJECTORS[fault.kind](world, fault.rng())
    elif fault.kind == "redo":
        redo(world, fault.rng())
    elif fault.kind == "change_customer":
        change_customer(world, fault.rng())
    elif fault.kind != "fire" or world.trial.plan.name in world.engine.state.schedules:
        injectors.inject(world, fault)


# Workers


def add_worker(world: AppWorld, rng: SplitMix) -> None:
    world.add_worker(rng.choice(world.releases))


def kill_worker(world: AppWorld, rng: SplitMix) -> None:
    _inject_into_worker(world, rng, world.kill)


def freeze_worker(world: AppWorld, rng: SplitMix) -> None:
    _inject_into_worker(world, rng, lambda worker: world.freeze(worker, rng.exponential(5 * LEASE_MS)))


def cut_off_worker(world: AppWorld, rng: SplitMix) -> None:
    _inject_into_worker(world, rng, world.disconnect)


def drain_worker(world: AppWorld, rng: SplitMix) -> None:
    _inject_into_worker(world, rng, lambda worker: world.leave(worker, rng.choice(DRAINS_MS)))


def die_before_claim(world: AppWorld, rng: SplitMix) -> None:
    """Crash the member that is next given a `once` attempt, before a worker can claim it."""
    world.pending_crashes.append(lambda member: injectors.crash_member(world, rng, member))
    start_run(world, rng)


def _inject_into_worker(world: AppWorld, rng: SplitMix, fault: Callable[[AppWorker], None]) -> None:
    """Apply a fault to any worker, or to the next that starts a `once` function. A replacement usually follows."""

    def apply(worker: AppWorker) -> None:
        fault(worker)
        if rng.chance(700):
            world.call_later(rng.below(500), world.add_worker, worker.release)

    if rng.chance(500):
        world.pending_faults.append(apply)
        start_run(world, rng)
    elif world.workers:
        apply(rng.choice(world.workers))


def start_run(world: AppWorld, rng: SplitMix) -> None:
    """Start a run with a new id, so that the faults do not meet an idle app."""
    plan = world.trial.plan
    injectors.start_run(world, plan, f"order-{len(world.log)}", key_of(plan.root.concurrency, rng))


def pause_queue(world: AppWorld, rng: SplitMix) -> None:
    """Pause a queue, and start a run. Unless the pause ends after a while, it lasts until the healing."""
    queue = rng.choice(QUEUES)
    world.submit(PauseQueue(APP, queue, paused=True, note="by ann"))
    start_run(world, rng)
    if rng.chance(700):
        world.call_later(rng.below(1000), world.submit, PauseQueue(APP, queue, paused=False))


# Releases


def release(world: AppWorld, rng: SplitMix) -> None:
    """Ship a new release, which may lack tasks or be unable to replay."""
    name = _build_release(world)
    if rng.chance(500):
        world.flawed.add(name)
    _switch_to(world, name, rng)


def roll_back(world: AppWorld, rng: SplitMix) -> None:
    _switch_to(world, rng.choice(world.releases[:-1] or world.releases), rng)


def move_run(world: AppWorld, rng: SplitMix) -> None:
    runs = world.engine.state.live_runs()
    if runs:
        run = rng.choice(runs)
        move = MoveRun(run.no, run.generation, note="upgraded by ann")
        world.call_later(rng.below(20), world.submit, move)


def _build_release(world: AppWorld) -> str:
    world.releases.append(f"r{len(world.releases)}")
    return world.releases[-1]


def _switch_to(world: AppWorld, name: str, rng: SplitMix) -> None:
    """Start workers of a release, and stop most of the others before or after that."""
    if rng.chance(500):
        start_run(world, rng)
    for worker in world.workers:
        if worker.release != name and rng.chance(900):
            world.call_later(rng.below(400), world.leave, worker, rng.choice(DRAINS_MS))
    for _ in range(rng.between(1, 2)):
        world.call_later(rng.below(200), world.add_worker, name)


INJECTORS: Final[dict[str, Callable[[AppWorld, SplitMix], None]]] = {
    injector.__name__: injector
    for injector in (
        add_worker, kill_worker, freeze_worker, cut_off_worker, drain_worker, start_run, release, roll_back, move_run,
        die_before_claim,
    )
}  # fmt: skip


# Healing


def heal(world: AppWorld) -> None:
    """Roll back or ship a fix, and let the stopping members exit. Flawed releases may keep workers next to a fix."""
    rng = stream(world.trial.seed, "heal")
    world.pending_faults.clear()
    world.pending_crashes.clear()
    for queue in sorted(world.queue_model.paused):
        world.submit(PauseQueue(APP, queue, paused=False))
    for member in sorted(world.incarnations):
        if world.engine.state.members[member].stopping:
            world.down(member)
    # Neither a candidate nor a withdrawn release would be promoted, and a flawed one would keep getting runs.
    is_ramped = any(fault.kind in RAMP_INJECTORS for fault in world.trial.faults)
    name = FIRST_RELEASE if rng.chance(500) and not is_ramped else _build_release(world)
    world.call_later(rng.below(300), world.add_worker, name, "z")
    for worker in world.workers:
        if worker.release in world.flawed and (name == FIRST_RELEASE or rng.chance(500) or is_ramped):
            world.call_later(rng.below(600), world.leave, worker, 100)
    for attempt in world.executions:
        world.call_later(3000, world.end_attempt, attempt, CANCELLED, 0)


def check_progress(world: AppWorld) -> None:
    """Check that no step of a healed and idle world still waits for a worker or for another release."""
    state = world.engine.state
    world.release_model.check_idle()
    check_customers(world)
    for key, step in state.steps.items():
        assert not is_parked_by_release(state, step), f"{step} is not tried on the current release"
        assert not state.is_stranded(step), f"{step} is stranded although a release has a worker"
        if parse_reason(step.reason).kind == "worker_may_still_run":
            assert not world.effects.is_confirmed(state, key), f"{step} waits for a function that has ended"
