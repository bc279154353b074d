"""Dynamic schedules in the trials of an app, compared with a dict through its crashes, releases and rollbacks."""

from __future__ import annotations

from typing import get_args

from attrs import evolve

from graft.engine.commands import PutSchedule, RemoveSchedules, StartRun
from graft.plan.apps import app_base
from graft.plan.deployment import DeclaredSchedule, Overlap, encode_schedule
from graft.sim.faults import Fault
from graft.sim.rng import SplitMix, stream
from tests.simulators.engine.apps.checks import APP
from tests.simulators.engine.apps.world import FIRST_RELEASE, AppWorld
from tests.simulators.engine.trial import Trial
from tests.simulators.engine.world import MS, key_of


def with_customers(trial: Trial, span_ms: int) -> Trial:
    """Add operations on dynamic schedules to some trials."""
    rng = stream(trial.seed, "customers")
    count = rng.between(4, 12) if rng.chance(400) else 0
    added = [Fault("change_customer", rng.below(span_ms) * MS, seed=rng.u64() >> 32) for _ in range(count)]
    return evolve(trial, faults=tuple(sorted((*trial.faults, *added), key=lambda fault: fault.delay_us)))


def change_customer(world: AppWorld, rng: SplitMix) -> None:
    check_customers(world)
    name = f"{world.trial.plan.name}:{rng.below(2)}"
    can_run = name in world.customers and world.trial.plan.name in world.engine.state.deployments
    operation = rng.choice((_fire, _fire, _fire, _trigger, _put, _remove)) if can_run else _put
    world.fired[f"{operation.__name__[1:]}_customer"] += 1
    operation(world, name, rng)


def check_customers(world: AppWorld) -> None:
    stored = {name: schedule.rule for name, schedule in world.engine.state.schedules.items() if schedule.is_dynamic}
    assert stored == world.customers, f"the dynamic schedules are {stored} instead of {world.customers}"


def _put(world: AppWorld, name: str, rng: SplitMix) -> None:
    """Replace a schedule. A duplicate of the command arrives later, and must undo no other replacement."""
    overlap = rng.choice(get_args(Overlap))
    rule = encode_schedule(DeclaredSchedule(name, "@daily", overlap=overlap, jitter_ms=len(world.log), tenant=name))
    command = PutSchedule(world.trial.plan.name, rule, world.customers.get(name, b""), app_base(APP, FIRST_RELEASE))
    assert world.submit(command).refused is None
    world.customers[name] = rule
    if command.replaces:
        world.call_later(rng.below(400), world.submit, command)


def _remove(world: AppWorld, name: str, rng: SplitMix) -> None:
    world.submit(RemoveSchedules((name,)))
    del world.customers[name]


def _fire(world: AppWorld, name: str, rng: SplitMix) -> None:
    """Fire the current time now and again later, as the next leader might."""
    scheduled_at = world.engine.state.meta.clock + 1
    key = key_of(world.trial.plan.root.concurrency, rng)

    def fire() -> None:
        state = world.engine.state
        if name not in world.customers:
            return
        first_run = state.meta.next_run
        version = state.deployments[world.trial.plan.name].current
        if world.fire(name, scheduled_at, key=key).refused is None:
            assert (name, scheduled_at) not in world.customer_times, f"{name} has fired twice for {scheduled_at}"
            world.customer_times.add((name, scheduled_at))
        if (run := state.runs.get(first_run)) is not None and run.schedule == name:
            assert run.plan == version.plan or run.candidate, f"{run} does not have the current code"
            assert run.tenant == name, f"{run} does not have the tenant of its schedule"

    fire()
    world.call_later(rng.below(400), fire)


def _trigger(world: AppWorld, name: str, rng: SplitMix) -> None:
    """Start an extra run. The harness checks that two runs of a schedule never overlap."""
    version = world.engine.state.deployments[world.trial.plan.name].current
    key = key_of(world.trial.plan.root.concurrency, rng)
    world.submit(StartRun(f"extra-{len(world.log)}", version.plan, b"{}", version.base, key=key, schedule=name))
