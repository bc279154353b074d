"""Slow attempts that make staggered runs meet.

A default mock takes about 100 ms, so a run that starts seconds later would never meet it, and an `overlap` or `peak`
invariant would hold by accident. The step's real duration is unknown, so some seeds let it outlast the later starts.
Starting the runs earlier instead would contradict the user's `after`.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from graft.plan import Plan
from graft.plan.sim_settings import Simulation
from graft.sim.flow.invariants import PlannedStep
from graft.sim.flow.operands import measure_calls

MARGIN_MS: Final = 1_000  # for the later run to reach the step
DEADLINE_DIVISOR: Final = 10  # an invented duration should not cause a timeout


def slow_latencies_us(plan: Plan, simulation: Simulation, planned: Mapping[str, PlannedStep]) -> dict[str, int]:
    """Return the duration of a slow attempt for each step whose concurrency an invariant measures."""
    if len(simulation.runs) < 2:
        return {}
    steps = [
        steps[0]
        for invariant in simulation.invariants
        for function, steps in measure_calls(invariant.tree)
        if function in ("overlap", "peak")
    ]
    duration_ms = MARGIN_MS + 2 * sum(run.after_ms for run in simulation.runs[1:])
    for deadline_ms in filter(None, _deadlines_ms(plan, planned)):
        duration_ms = min(duration_ms, deadline_ms // (DEADLINE_DIVISOR * len(simulation.runs)))
    return dict.fromkeys(steps, duration_ms * 1000)


def _deadlines_ms(plan: Plan, planned: Mapping[str, PlannedStep]) -> Iterator[int | None]:
    """Yield the time limits that span more than one attempt."""
    yield from (block.timeout_ms for block in plan.blocks)
    for step in planned.values():
        node = step.node
        yield from (node.total_timeout_ms, node.queue_timeout_ms, node.timeout_ms if node.action.is_scope else None)
