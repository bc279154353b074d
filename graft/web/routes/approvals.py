"""The route that describes the form of an approval."""

from __future__ import annotations

from attrs import frozen

from graft.api.params import ParamView, param_view
from graft.api.protocol import RunReader
from graft.plan.actions import WaitAction
from graft.use_cases.explanations.outline import plan_path, run_nodes
from graft.web.problems import not_found
from graft.web.routing import Route


@frozen
class ApprovalForm:
    """The fields that an approver fills in."""

    fields: list[ParamView]


async def get_approval_form(reader: RunReader, run_id: str, path: str) -> ApprovalForm:
    """Describe the fields of the approval at `path`, which need not have started."""
    nodes = run_nodes(await reader.get(run_id, around=path, summarize=True))
    node = nodes.get(path) or nodes.get(plan_path(path))
    if node is None or not isinstance(node.action, WaitAction) or node.action.signal:
        raise not_found(f"run {run_id} has no approval {path[:200]}")
    return ApprovalForm([param_view(field) for field in node.action.fields])


ROUTES = (Route("GET", "/runs/{run_id}/approval", get_approval_form, "Workflows/Get"),)
