"""Plans for clusters that span regions. They have their own generator, so that other seeds keep their meaning."""

from __future__ import annotations

from typing import Final

from attrs import evolve

from graft.sim.faults import Fault
from graft.sim.network import Rates
from graft.sim.rng import stream
from tests.simulators.raft.faults import SECOND, SimulationPlan, add_faults

BACKGROUND: Final = (
    "region.outage",
    "region.isolate",
    "partition.uniform_size",
    "partition.one_way",
    "net.clog",
    "net.deaf",
    "disk.slow",
    "process.crash",
    "process.crash_at_sync",
    "process.crash_at_word",
    "process.pause",
    "membership.transfer",
    "membership.compact",
)
"""The faults that accompany a region loss. None destroys data, because the loss uses up the cluster's redundancy."""


def draw_regional(seed: int) -> SimulationPlan:
    """Draw a plan that destroys one of three regions or, for odd seeds, fails over to a standby region."""
    rng = stream(seed, "regions")
    plan = SimulationPlan(
        seed,
        spares=0,
        max_events=20_000,
        rates=Rates(drop=rng.choice((0, 0, 20)), delay_us=rng.choice((200, 5_000))),
        think_us=150_000,
        election_seconds=0.5,
        heartbeat_seconds=0.1,
        lease_reads=rng.chance(250),
        retain=rng.choice((10_000, 20, 2)),
    )
    at_us = rng.between(SECOND, 6 * SECOND)
    if seed % 2:
        standbys = rng.choice((1, 3))
        fault = Fault("region.failover", at_us, seed=seed)
        plan = evolve(plan, standbys=standbys, regions="EEE" + "W" * standbys, faults=(fault,))
    else:
        fault = Fault("region.loss", at_us, seed=seed // 2)
        plan = evolve(plan, voters=5, regions="EEWWC", preferred=rng.choice(("", "E", "C")), faults=(fault,))
    for kind in rng.sample(BACKGROUND, rng.below(4)):
        plan = add_faults(plan, kind, rng.between(1, 3))
    return plan
