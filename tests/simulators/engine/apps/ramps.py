"""Candidates in the trials of an app, and an operator who ramps, promotes, abandons and rolls back releases."""

from __future__ import annotations

from attrs import evolve

from graft.engine.commands import ChooseRelease
from graft.sim.faults import Fault
from graft.sim.rng import SplitMix, stream
from tests.simulators.engine.apps.checks import APP
from tests.simulators.engine.apps.world import AppWorld
from tests.simulators.engine.trial import Trial
from tests.simulators.engine.world import MS


def with_ramps(trial: Trial, span_ms: int) -> Trial:
    """In some seeds, add candidates and choices, and starts to meet them."""
    rng = stream(trial.seed, "ramps")
    if not rng.chance(400):
        return trial
    kinds = ["ship_candidate"] * rng.between(1, 2) + ["choose_release"] * rng.between(1, 3) + ["start_run"] * 3
    ramps = [Fault(kind, rng.below(span_ms) * MS, seed=rng.u64() >> 32) for kind in kinds]
    return evolve(trial, faults=tuple(sorted((*trial.faults, *ramps), key=lambda fault: fault.delay_us)))


def ship_candidate(world: AppWorld, rng: SplitMix) -> None:
    """Start a candidate, which may be flawed, and give it a share. Then stop it, or promote and revert it."""
    name = f"r{len(world.releases)}"
    world.releases.append(name)
    world.candidates.add(name)
    if rng.chance(400):
        world.flawed.add(name)
    world.add_worker(name)
    world.call_later(40, world.submit, ChooseRelease(APP, name, rng.choice((50, 100))))
    if rng.chance(500):
        world.call_later(rng.between(50, 800), world.leave, world.workers[-1], 20)
    elif APP in world.engine.state.apps:
        previous = world.engine.state.apps[APP].current
        world.call_later(rng.between(50, 200), world.submit, ChooseRelease(APP, name))
        world.call_later(rng.between(200, 600), world.submit, ChooseRelease(APP, previous))


def choose_release(world: AppWorld, rng: SplitMix) -> None:
    """Choose or ramp any release. The engine refuses one without a worker."""
    world.submit(ChooseRelease(APP, rng.choice(world.releases), rng.choice((None, None, None, 30))))


RAMP_INJECTORS = {"ship_candidate": ship_candidate, "choose_release": choose_release}
