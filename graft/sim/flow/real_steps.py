"""The faults and coverage gaps of real tasks (`real = true`). `graft.sim.full` runs the tasks."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from attrs import evolve

from graft.plan.sim_settings import LOST_REPLY, Simulation
from graft.sim.faults import Fault
from graft.sim.flow.coverage import FlowCoverage, Gap
from graft.sim.flow.faults import RunProfile
from graft.sim.flow.steps import known_name
from graft.sim.flow.world import FlowTrial, Scenario

LOSING_SEEDS: Final = (1, 2)  # modulo 4: one with varied mock values and one without


def with_lost_result(trial: FlowTrial, simulation: Simulation, profile: RunProfile, kinds: Sequence[str]) -> FlowTrial:
    """Lose the result of one real step in half of the seeds, taking the steps in turn. Chance alone may skip some."""
    if trial.seed % 4 not in LOSING_SEEDS or not simulation.real_steps or LOST_REPLY not in kinds:
        return trial
    cycle, index = divmod(trial.seed // 4, len(simulation.real_steps))
    name = simulation.real_steps[index]
    paths = [path for path in profile.steps if known_name(path, simulation.results) == name] or [name]
    fault = Fault(LOST_REPLY, name=str(len(trial.faults) + 1), step=paths[cycle % len(paths)], times=1)
    return evolve(trial, faults=(*trial.faults, fault))


def real_step_gaps(scenario: Scenario, covered: FlowCoverage) -> Iterator[Gap]:
    """Yield the real steps and apps whose idempotency was not tested."""
    for name in filter(covered.ran.__contains__, scenario.simulation.real_steps):
        planned = scenario.planned.get(name)
        can_repeat = planned is not None and planned.node.effect != "once"
        if name not in covered.real:
            yield Gap("real", name, f"`{name}` was mocked despite real = true", "the core tier never calls tasks")
        elif can_repeat and name not in covered.retried:
            text = f"`{name}` was never repeated, so its idempotency is untested"
            yield Gap("real", name, text, "run more seeds, with the fault `lost_reply`")
    environment = scenario.simulation.environment
    if covered.real and not environment.snapshot:
        for app in dict.fromkeys(route.app for route in environment.routes if route.app):
            hint = "return it from a [sim] snapshot function, or {} if the app has none"
            yield Gap("real", app, f"the in-memory state of the app `{app}` was not compared", hint)
