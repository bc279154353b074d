"""Simplifications of Raft plans: a shorter run, fewer and shorter faults, and default settings."""

from __future__ import annotations

from collections.abc import Callable
from itertools import takewhile
from typing import Any

from attrs import evolve

from graft.sim.network import Rates
from graft.sim.shrinking import Shrinker
from tests.simulators.raft.faults import SimulationPlan
from tests.simulators.raft.phases import Result, run
from tests.simulators.shrinking import BoundedShrinker

_IN_ORDER = Rates(delay_us=0, floor_us=500)  # lossless and FIFO


def shrink(result: Result, *, runs: int = 600, show: Callable[[SimulationPlan], None] = lambda plan: None) -> Result:
    """Return the smallest plan found in `runs` runs that violates the same invariant, passing progress to `show`.

    Raises `ValueError` if `result` is not a failure.
    """
    if result.ok:
        raise ValueError("there is nothing to shrink: the run did not fail")
    return BoundedShrinker(result, run, lambda other: other.rule == result.rule, runs, show).repeat(_shrink_pass)


def _shrink_pass(shrinker: Shrinker[SimulationPlan, Result]) -> None:
    def try_values(name: str, *values: Any) -> None:
        """Try the values for a field in order, stopping at the one that it already has."""
        plan = shrinker.best.plan
        simpler = takewhile(lambda value: value != getattr(plan, name), values)
        shrinker.try_cases(evolve(plan, **{name: value}) for value in simpler)

    plan, failed_us = shrinker.best.plan, shrinker.best.virtual_us
    if failed_us + 1_000 < plan.safety_us:
        earlier = tuple(fault for fault in plan.faults if fault.delay_us <= failed_us)
        shrinker.try_cases([evolve(plan, faults=earlier, safety_us=failed_us + 1_000)])
    shrinker.remove_faults(lambda best: best.plan.faults, lambda best, faults: evolve(best.plan, faults=faults))
    defaults = SimulationPlan(plan.seed)
    try_values("rates", _IN_ORDER, defaults.rates)
    for name in QUIET:
        if name != "voters" or not plan.regions:  # fewer voters might not survive the region loss
            try_values(name, getattr(defaults, name))
    try_values("clients", *range(1, plan.clients))
    for i, fault in enumerate(shrinker.best.plan.faults):
        faults = shrinker.best.plan.faults
        try_values("faults", (*faults[:i], evolve(fault, for_us=fault.for_us // 2), *faults[i + 1 :]))


QUIET = (
    "voters",
    "learners",
    "disk_us",
    "torn",
    "snapshot_fails",
    "skew_us",
    "drift_ppm",
    "keys",
    "think_us",
    "lost_replies",
    "duplicated",
    "patience_us",
    "election_seconds",
    "heartbeat_seconds",
    "pre_vote",
    "check_quorum",
    "lease_reads",
    "retain",
    "append_entries",
    "inflight",
    "chunk_bytes",
    "window_bytes",
)
"""The plan fields to try resetting to their defaults, in order."""
