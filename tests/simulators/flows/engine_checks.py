"""The check of the engine's invariants at the end of a simulated run."""

from __future__ import annotations

import pytest

from graft.sim.flow.world import FlowResult, FlowWorld
from tests.simulators.engine import invariants


def check_engines(patch: pytest.MonkeyPatch) -> None:
    """Make every simulated run in this process raise `AssertionError` if a member's engine violates an invariant."""
    simulate = FlowWorld.simulate

    def simulate_and_check(world: FlowWorld) -> FlowResult:
        result = simulate(world)
        # An internal error may have interrupted a command.
        if not any(finding.rule == "internal" for finding in result.findings):
            for process in world.cluster.processes.values():
                invariants.check(process.orchestrator.engine.state)
        return result

    patch.setattr(FlowWorld, "simulate", simulate_and_check)
