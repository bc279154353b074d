"""One simulated run of a flow: its inputs (`Scenario`, `FlowTrial`), the run itself (`FlowWorld`) and its result."""

from graft.sim.flow.world.records import FlowResult, FlowTrial, Scenario, TraceLine
from graft.sim.flow.world.simulation import FlowWorld, quiet_members, run_trial
from graft.sim.flow.world.step_failures import mocked_failure

__all__ = [
    "FlowResult",
    "FlowTrial",
    "FlowWorld",
    "Scenario",
    "TraceLine",
    "mocked_failure",
    "quiet_members",
    "run_trial",
]
