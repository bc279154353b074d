"""The rules of `graft.plan.partial_runs`, applied to the view of a run."""

from __future__ import annotations

from graft.api.runs import RunView
from graft.plan import Plan
from graft.plan.flow_paths import inherit_flow_paths
from graft.plan.partial_runs import isolate_like
from graft.plan.targets import with_same_targets
from graft.statuses import NOT_SELECTED, REUSED


def as_selected(view: RunView, flow: Plan) -> Plan:
    """Return the plan that a run gets from `flow`, which differs if it was started with `--only` or `--up-to`."""
    flow = inherit_flow_paths(view.plan, flow)
    if view.plan.up_to:
        return with_same_targets(view.plan, flow)
    is_partial = any(step.reason in (NOT_SELECTED, REUSED) for step in view.steps)
    return isolate_like(view.plan, flow) if is_partial else flow
