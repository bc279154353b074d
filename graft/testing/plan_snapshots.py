"""A text rendering of compiled plans for snapshot tests."""

from __future__ import annotations

from graft.analysis.plan_diff import plan_lines
from graft.plan.validators import without_validators
from graft.sdk.flows import compile_flow
from graft.sdk.mocked_flows import NamedFlow


def plan_text(flow: NamedFlow) -> str:
    """Render a flow's compiled plan with one line per setting, using flow-file key names.

    Includes, templates and defaults are expanded, and the steps that validate params are omitted.
    A Python flow and its TOML export give the same text.

    Args:
        flow: The flow to compile.

    Raises:
        InvalidFlow: If the flow does not compile.
    """
    return "\n".join(plan_lines(without_validators(compile_flow(str(flow), allow_outside=True).plan))) + "\n"
