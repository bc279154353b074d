"""Contention between simulated runs.

A default mock takes about 100 ms, so a run that starts seconds later would never meet it, and an `overlap` or `peak`
invariant would hold by accident. The step's real duration is unknown, so some seeds let it outlast the later starts.
Starting the runs earlier instead would contradict the user's `after`.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from graft.expressions.trees import walk
from graft.plan import Plan
from graft.plan.sim_settings import Simulation
from graft.sim.flow.coverage import Gap
from graft.sim.flow.invariants import PlannedStep
from graft.sim.flow.operands import measure_calls

MARGIN_MS: Final = 1_000  # for the later run to reach the step
DEADLINE_DIVISOR: Final = 10  # an invented duration should not cause a timeout


def slow_latencies_us(plan: Plan, simulation: Simulation, planned: Mapping[str, PlannedStep]) -> dict[str, int]:
    """Return the duration of a slow attempt for each step whose concurrency an invariant measures."""
    if not (steps := _contended_steps(simulation)):
        return {}
    duration_ms = MARGIN_MS + 2 * sum(run.after_ms for run in simulation.runs[1:])
    for deadline_ms in filter(None, _deadlines_ms(plan, planned)):
        duration_ms = min(duration_ms, deadline_ms // (DEADLINE_DIVISOR * len(simulation.runs)))
    return dict.fromkeys(steps, duration_ms * 1000)


def key_gaps(plan: Plan, simulation: Simulation, planned: Mapping[str, PlannedStep]) -> Iterator[Gap]:
    """Yield the unset params in concurrency keys. Being equal in every run, they hide a key that is too specific."""
    if not _contended_steps(simulation):
        return
    unset = {param.name for param in plan.root.params}.difference(
        simulation.params, *(run.params for run in simulation.runs)
    )
    limits = (plan.root.concurrency, *(step.node.concurrency for step in planned.values()))
    parts = [part for limit in limits if limit is not None and limit.key is not None for part in walk(limit.key)]
    for name in sorted(name for name in unset if ("attr", ("var", "params"), name) in parts):
        text = f"a concurrency key reads `params.{name}`, which was the same in every run"
        yield Gap(
            "invariant", f"params.{name}", text, "set it in [sim] runs, with different values if real runs differ"
        )


def _contended_steps(simulation: Simulation) -> list[str]:
    """Return the steps whose concurrency across several runs an invariant measures."""
    return [
        steps[0]
        for invariant in simulation.invariants
        for function, steps in measure_calls(invariant.tree)
        if function in ("overlap", "peak") and len(simulation.runs) > 1
    ]


def _deadlines_ms(plan: Plan, planned: Mapping[str, PlannedStep]) -> Iterator[int | None]:
    """Yield the time limits that span more than one attempt."""
    yield from (block.timeout_ms for block in plan.blocks)
    for step in planned.values():
        node = step.node
        yield from (node.total_timeout_ms, node.queue_timeout_ms, node.timeout_ms if node.action.is_scope else None)
