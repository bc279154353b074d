"""Trials whose flow has a `late` hook. The harness compares every trial with `tests.simulators.engine.lateness`."""

from __future__ import annotations

from attrs import evolve

from graft.plan import Node
from graft.plan.actions import PythonAction
from graft.sim.faults import Fault
from graft.sim.rng import stream
from tests.simulators.engine.apps.backlog import draw_backlog
from tests.simulators.engine.regions import draw_regional
from tests.simulators.engine.trial import Trial, draw

RUN_KINDS = ("start", "retry", "remove", "sweep", "reload", "store")
SCHEDULE_KINDS = ("fire", "miss", "backfill")


def draw_late(seed: int) -> Trial:
    """Draw an ordinary trial, one with forced failovers or one with a backlog, and add the hook and more runs."""
    trial = (draw, draw_regional, draw_backlog)[seed % 3](seed)
    rng = stream(seed, "late")
    hook = Node("late", PythonAction("shop:tell"), late_after_ms=rng.choice((20, 150, 700)))
    hooks = tuple(sorted((*trial.plan.hooks, hook), key=lambda node: node.name))
    kinds = RUN_KINDS[1:] if trial.is_app else RUN_KINDS + SCHEDULE_KINDS
    added = [Fault(rng.choice(kinds), rng.below(1500) * 1000, seed=rng.u64() >> 32) for _ in range(12)]
    faults = tuple(sorted((*trial.faults, *added), key=lambda fault: fault.delay_us))
    return evolve(trial, plan=evolve(trial.plan, hooks=hooks), faults=faults, is_flat=False)
