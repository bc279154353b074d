"""Flows and their deployed versions."""

from __future__ import annotations

from typing import Annotated, Any

from attrs import Factory, asdict, evolve, frozen
from msgspec import Meta

from graft.api.deployed_flows import deployed_start
from graft.api.deployments import MAX_VERSION_NUMBER, DeploymentSummary, ScheduleView, TriggerView, VersionView
from graft.api.params import ParamView, RunParams, flow_param_views, reusable_params
from graft.api.protocol import RunReader, Service
from graft.api.resources import QueueView
from graft.api.validation import validate_alias
from graft.errors import UnknownFlow
from graft.plan.start_context import TRACEPARENT, TRACESTATE
from graft.service.backfill_limits import max_runs_per_key
from graft.use_cases.explanations.deployment_changes import FlowSource, VersionChange, read_source, version_changes
from graft.use_cases.explanations.file_diffs import FileDiff, diff_file
from graft.use_cases.explanations.health import KnownFlow, known_flow, known_flows
from graft.use_cases.operations.schedules import broken_schedules_warning
from graft.web.records import Cursor, Limit, RunRow, StartedRun, paginate, run_row
from graft.web.routing import Call, Route

Version = Annotated[int, Meta(ge=0, le=MAX_VERSION_NUMBER)]


@frozen
class FlowRow:
    """A flow.

    Attributes:
        deployment: Null if the flow only has runs or schedules, and so cannot be started by name.
        next_at: The next scheduled time.
        recent_runs: Latest first, by scheduled time or else by start.
        last_run: The newest run, which may be the backfill of an earlier time.
    """

    name: str
    deployment: DeploymentSummary | None
    schedules: tuple[ScheduleView, ...]
    next_at: int | None
    recent_runs: tuple[RunRow, ...]
    last_run: RunRow | None


@frozen
class FlowPage:
    """Flows, sorted by name."""

    items: tuple[FlowRow, ...]
    next_cursor: str | None


@frozen
class QueueList:
    """A page of queues, sorted by flow."""

    items: list[QueueView]
    next_cursor: str | None


@frozen
class FlowDetail(FlowRow):
    """A flow with the params and triggers of its current version, and its stored versions, newest first.

    Attributes:
        max_runs_per_key: The limit of its `concurrency`, if a further run may be rejected or cancel another.
    """

    params: tuple[ParamView, ...]
    versions: tuple[VersionView, ...]
    triggers: tuple[TriggerView, ...]
    max_runs_per_key: int | None


@frozen
class VersionChanges:
    """The differences from version `against` to `version`. `against` is null if there is nothing to compare with.

    Attributes:
        warning: If `against` is the current version, the schedules that activating `version` would break, or "".
    """

    version: int
    against: int | None
    items: tuple[VersionChange, ...]
    warning: str = ""


@frozen
class StartFlowRequest:
    """Params, of which missing ones get their defaults. Repeating a start with the same `run_id` returns that run.

    Attributes:
        alias: A name for successive runs, instead of `run_id`. If an unfinished run has it, that run is returned.
        priority: From -100 to 100. Runs with a higher one get free slots first.
        tenant: A name such as a customer's. The runs of a flow take turns by it.
        delay: Keep the run queued for these seconds, for a duration such as `15m`, or until an RFC 3339 time.
    """

    params: dict[str, Any] = Factory(dict)
    run_id: str | None = None
    alias: str | None = None
    priority: int | None = None
    tenant: str | int | None = None
    delay: float | str | None = None


@frozen
class RollbackRequest:
    """The version to activate. With 0, it is the one that the current version replaced."""

    version: Version = 0
    reason: str = ""


def _flow_row(flow: KnownFlow) -> FlowRow:
    runs = tuple(map(run_row, flow.runs))
    last_run = None if flow.last_run is None else run_row(flow.last_run)
    return FlowRow(flow.name, flow.deployment, tuple(flow.schedules), flow.next_at, runs, last_run)


async def list_flows(reader: RunReader, limit: Limit = 200, cursor: Cursor = "") -> FlowPage:
    """List the flows that are deployed, have schedules, or have one of the 1,000 newest runs."""
    flows = await known_flows(reader, cursor, limit + 1)
    return FlowPage(tuple(map(_flow_row, flows[:limit])), flows[limit - 1].name if len(flows) > limit else None)


async def list_queues(reader: RunReader, limit: Limit = 200, cursor: Cursor = "") -> QueueList:
    """List the flows that have unfinished or recent runs, with the length, age and throughput of their queues."""
    queues = await reader.queues()
    items, next_cursor = paginate(queues, lambda queue: (queue.flow,), limit, cursor)
    return QueueList(items, next_cursor)


async def get_flow(reader: RunReader, name: str) -> FlowDetail:
    """Return a flow with its params and versions."""
    flow = await known_flow(reader, name)
    deployment = await reader.deployment(name) if flow.deployment else None
    return FlowDetail(
        **asdict(_flow_row(flow), recurse=False),
        params=flow_param_views(deployment.content.plan) if deployment else (),
        triggers=deployment.triggers if deployment else (),
        versions=deployment.versions if deployment else (),
        max_runs_per_key=max_runs_per_key(deployment.content.plan) if deployment else None,
    )


async def get_flow_source(reader: RunReader, name: str, version: Version = 0, path: str = "") -> FlowSource:
    """Return a deployed file, by default the flow file of the current version."""
    return await read_source(reader, await reader.deployment(name, version), path)


async def get_flow_changes(reader: RunReader, name: str, version: Version = 0, against: Version = 0) -> VersionChanges:
    """Compare a version (by default the current one) with another (by default the one that it replaced)."""
    new = await reader.deployment(name, version)
    if not (against := against or new.predecessor):
        return VersionChanges(new.number, None, ())
    old = await reader.deployment(name, against)
    changes = tuple(await version_changes(reader, old.content, new.content))
    warning = await broken_schedules_warning(reader, name, new.number) if against == old.summary.version else ""
    return VersionChanges(new.number, against, changes, warning)


async def get_file_diff(
    reader: RunReader, name: str, path: Annotated[str, Meta(min_length=1)], version: Version = 0, against: Version = 0
) -> FileDiff:
    """Compare a deployed file line by line. The versions default as for the flow's changes."""
    new = await reader.deployment(name, version)
    if not (against := against or new.predecessor):
        raise UnknownFlow(f"version {new.number} of {name} has no stored predecessor", hint="set `against`")
    return await diff_file(reader, await reader.deployment(name, against), new, path)


async def get_run_params(reader: RunReader, run_id: str) -> RunParams:
    """Return the params with which to start a run again. Secret and very large ones are left out."""
    return reusable_params(await reader.get(run_id, brief=True, summarize=True))


def _trace_of(call: Call) -> dict[str, str]:
    """Return the W3C trace headers of a request. The service ignores malformed ones."""
    headers = call.request.headers
    parents = headers.getlist(TRACEPARENT)
    if len(parents) != 1:
        return {}
    context = {TRACEPARENT: parents[0]}
    if state := ",".join(headers.getlist(TRACESTATE)):
        context[TRACESTATE] = state
    return context


async def start_flow(call: Call, service: Service, name: str, body: StartFlowRequest, request_id: str) -> StartedRun:
    """Start a run of a deployed flow."""
    run_id = body.run_id or (f"{name}-{request_id}" if request_id else None)
    start = await deployed_start(service, name, body.params, run_id)
    start = evolve(start, priority=body.priority, tenant=body.tenant, delay=body.delay, context=_trace_of(call))
    if body.alias is not None:
        start = evolve(start, alias=validate_alias(body.alias, body.run_id))
    return StartedRun(await service.start_run(start))


async def roll_back_flow(service: Service, name: str, body: RollbackRequest) -> DeploymentSummary:
    """Make a stored version the current one, with its schedules and triggers. Active runs keep their version."""
    version = body.version or (await service.deployment(name)).rollback_target()
    await service.activate_version(name, version, body.reason)
    return (await service.deployment(name)).summary


async def remove_flow(service: Service, name: str) -> None:
    """Remove a flow's versions, schedules and triggers. Its runs are not affected."""
    await service.deployment(name)  # raises UnknownFlow
    await service.remove_deployment(name)


ROUTES = (
    Route("GET", "/flows", list_flows, "Workflows/Deployments"),
    Route("GET", "/queues", list_queues, "Workflows/Queues"),
    Route("GET", "/flows/{name}", get_flow, "Workflows/Deployment"),
    Route("GET", "/flows/{name}/source", get_flow_source, "Workflows/File"),
    Route("GET", "/flows/{name}/changes", get_flow_changes, "Workflows/Deployment"),
    Route("GET", "/flows/{name}/diff", get_file_diff, "Workflows/File"),
    Route("GET", "/runs/{run_id}/params", get_run_params, "Workflows/Get"),
    Route("POST", "/flows/{name}/runs", start_flow, "Workflows/Start", status=201),
    Route("POST", "/flows/{name}/rollback", roll_back_flow, "Workflows/ActivateVersion"),
    Route("DELETE", "/flows/{name}", remove_flow, "Workflows/RemoveDeployment"),
)
