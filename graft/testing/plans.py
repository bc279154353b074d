"""A Hypothesis strategy that generates and shrinks fault plans."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

from attrs import field, frozen

from graft.errors import UsageError
from graft.sim.flow.exploration import fault_points, named_trial
from graft.sim.flow.faults import RunProfile
from graft.sim.flow.world import FlowResult
from graft.sim.tiers import CORE
from graft.testing.notices import report_notice
from graft.testing.simulation import TestedFlow
from graft.use_cases.simulation.declarations import declared_services
from graft.use_cases.simulation.isolation import call_isolated, services_to_hide

if TYPE_CHECKING:
    from hypothesis.strategies import SearchStrategy

MAX_FAULTS: Final = 3


@frozen
class FaultPlan:
    """A set of faults to inject into a flow.

    Attributes:
        faults: Fault names as accepted by `graft sim --explore --only`, such as `b@2` or `charge:lost_reply`.
    """

    faults: tuple[str, ...]
    _tested: TestedFlow = field(repr=False, eq=False)

    def play(self) -> FlowResult:
        """Run the flow with these faults.

        Raises:
            AssertionError: If an invariant is violated. The message includes the trace.
        """
        simulator = self._tested.simulator
        trial = named_trial(simulator, self.faults)
        result = call_isolated(services_to_hide(self._tested.flow), partial(simulator.replay, trial))
        if result.findings:
            raise self._tested.failure(result, result.findings[0], explore=True)
        return result


def fault_plans(
    flow: str | Path,
    *,
    faults: Sequence[str] = (),
    members: int | None = None,
    tier: str | None = None,
    max_faults: int = MAX_FAULTS,
    unattended: bool = False,
) -> SearchStrategy[FaultPlan]:
    """Return a Hypothesis strategy for `FaultPlan` objects. Hypothesis must be installed.

    Args:
        flow: The flow, as passed to `graft sim`.
        faults: The fault kinds to choose from, overriding the flow's `[sim]` table.
        members: The cluster size, overriding the flow's `[sim]` table.
        tier: `"core"` (the default) or `"full"`.
        max_faults: The maximum number of faults in a plan.
        unattended: Simulate without an operator to rescue parked or uncertain steps.

    Raises:
        InvalidFlow: If the flow does not compile.
        UsageError: If the flow cannot be simulated, or a fault kind cannot be enumerated.
    """
    from hypothesis import strategies

    if tier != CORE and declared_services(str(flow)):
        raise UsageError(
            f"`fault_plans` runs in the test process, which has no servers for the [sim.services] of {flow}",
            hint='use `simulate`, or pass tier="core" to mock all tasks',
        )
    load = partial(TestedFlow.of, flow, members, faults, tier, unattended=unattended)
    tested = call_isolated(services_to_hide(str(flow)), load)
    if notice := tested.exposure():
        report_notice(notice)

    def plans(profile: RunProfile, *variant: str) -> SearchStrategy[FaultPlan]:
        names = [fault.name for fault in fault_points(tested.simulator, profile)]
        fault_name = strategies.sampled_from(names) if names else strategies.nothing()
        chosen = strategies.lists(fault_name, max_size=min(max_faults, len(names)), unique=True)
        return chosen.map(lambda selection: FaultPlan((*variant, *selection), tested))

    varied = [plans(run.profile, name) for name, run in tested.simulator.variants.runs.items()]
    return strategies.one_of(plans(tested.simulator.profile), *varied)
