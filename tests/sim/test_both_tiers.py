"""Both tiers commit the same results for the same operations and faults."""

from __future__ import annotations

from functools import cache
from typing import Any

from hypothesis import strategies as st

from graft.engine import Applied
from graft.engine.commands import Command
from graft.sim.flow.cluster import accepted_results
from graft.sim.flow.scenarios import draw_trial
from graft.sim.flow.sweep import FlowSimulator
from graft.sim.flow.world import FlowTrial, FlowWorld
from graft.sim.tiers import CORE, FULL, make_tier
from graft_dsl import compile_text
from tests.support.matrices import sampled

FLOW = """
graft = 1
name  = "parcels"

[nodes.list]
run    = "list"
effect = "idempotent"
retry  = { attempts = 8 }

[nodes.pack]
needs    = ["list"]
for_each = [3, 5, 8]
run      = "pack"
env      = { ITEM = "${ item }" }
effect   = "idempotent"
retry    = { attempts = 8 }

[nodes.check]
needs = ["pack"]
wait  = "approval"

[nodes.send]
needs  = ["check"]
run    = "send"
effect = "idempotent"
retry  = { attempts = 8 }

[outputs]
parcels = "${ pack.out }"
sent    = "${ send.out }"

[sim]
faults = [
  "crash", "outage", "pause", "partition", "lost_messages", "torn_write", "clock_jump", "step_error", "lost_reply",
]
"""


@cache
def simulator(tier: str) -> FlowSimulator:
    compiled = compile_text(FLOW, filename="flow.toml")
    return FlowSimulator.of(compiled.plan, compiled.simulation, make_tier(tier))


def committed(tier: str, trial: FlowTrial) -> tuple[str, Any, dict[tuple[int, ...], bytes | None]]:
    """Return the run's status, its outputs and the accepted results by step."""
    world, results = FlowWorld(simulator(tier).scenario, trial), dict[tuple[int, ...], bytes | None]()
    on_applied = world.cluster.applied

    def note(index: int, command: Command, applied: Applied) -> None:
        on_applied(index, command, applied)
        for taken in accepted_results(command, applied):
            if taken.status == "succeeded":
                results[taken.run, taken.scope, taken.ordinal] = taken.value

    world.cluster.applied = note  # type: ignore[method-assign]
    result = world.simulate()
    assert not result.findings, result.findings[0].text
    return result.status, result.outputs, results


@sampled(15, st.integers(0, 2**32))
def test_both_tiers_commit_the_same_results(seed: int) -> None:
    """A failing run stops its other steps at varying times, so only the common results are compared."""
    core = simulator(CORE)
    trial = draw_trial(seed, core.profile, core.kinds)
    status, outputs, results = committed(CORE, trial)
    *ending, others = committed(FULL, trial)
    assert ending == [status, outputs]
    assert all(others[key] == value for key, value in results.items() if key in others)
    assert status != "succeeded" or results.keys() == others.keys()
