"""A text rendering of compiled plans for snapshot tests."""

from __future__ import annotations

from graft.plan.validators import without_validators
from graft.use_cases.explanations.plan_diff import plan_lines
from graft.use_cases.flows.loading import compile_flow
from graft.use_cases.simulation.isolation import call_isolated, services_to_hide
from graft.use_cases.simulation.mocked_flows import NamedFlow


def plan_text(flow: NamedFlow) -> str:
    """Render a flow's compiled plan with one line per setting, using flow-file key names.

    Includes, templates and defaults are expanded, and the steps that validate params are omitted.
    A Python flow and its TOML export give the same text.

    Args:
        flow: The flow to compile.

    Raises:
        InvalidFlow: If the flow does not compile.
    """
    compiled = call_isolated(services_to_hide(str(flow)), lambda: compile_flow(str(flow), allow_outside=True))
    return "\n".join(plan_lines(without_validators(compiled.plan))) + "\n"
