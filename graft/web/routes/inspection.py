"""Routes that describe a run, its steps, its history and its conversations, and the runs of a flow."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from hashlib import blake2b
from typing import Annotated, Literal

import msgspec
from attrs import evolve
from msgspec import Meta
from starlette.responses import Response

from graft.api.inspection import (
    AssessmentQuery,
    CallQuery,
    CallSlice,
    EventQuery,
    ItemQuery,
    OutlineQuery,
    RunAssessment,
    RunOutline,
    SampleQuery,
)
from graft.api.protocol import RunReader
from graft.errors import UsageError
from graft.platform.wall_clock import now_ms
from graft.statuses import FINAL, STATUSES
from graft.use_cases.explanations.inspection.agent_steps import has_conversation
from graft.use_cases.explanations.inspection.conversation import ConversationPage, read_conversation
from graft.use_cases.explanations.inspection.flows import read_grid, read_trends
from graft.use_cases.explanations.inspection.records import (
    EventList,
    Explanation,
    FlowGrid,
    FlowTrends,
    ItemList,
    RunDetail,
    RunGraph,
    RunHistory,
    RunUpdate,
    StepDetail,
    Timeline,
)
from graft.use_cases.explanations.inspection.runs import run_detail, run_graph
from graft.use_cases.explanations.inspection.steps import read_items, read_step
from graft.use_cases.explanations.inspection.timeline import read_explanation, read_timeline
from graft.use_cases.explanations.inspection.tree import read_shape
from graft.use_cases.operations.run_versions import read_versions
from graft.use_cases.repairs.live_upgrades import is_upgradable
from graft.web.live import EVENT_STREAM, Coalescer, Update, event_stream, message
from graft.web.records import Cursor, Limit, decode_cursor, encode_cursor
from graft.web.routing import Call, Route

StepPath = Annotated[str, Meta(max_length=4096, description="The path of a step, such as `deploy/upload[2]`.")]
At = Annotated[int, Meta(ge=0, le=1 << 53, description="The `seq` of an event, to return the state just after it.")]
Position = Annotated[int, Meta(ge=0, le=1 << 30, description="The position of a call in its flow, from 0.")]
StepLimit = Annotated[int, Meta(ge=1, le=200, description="The maximum number of steps whose entries are returned.")]


def _number(cursor: str) -> int | None:
    if cursor and not (cursor.isascii() and cursor.isdigit() and len(cursor) <= 18):
        raise UsageError("the cursor is invalid", hint="pass a cursor from an earlier response")
    return int(cursor) if cursor else None


async def _coalesce[T](call: Call, read: Callable[[], Awaitable[T]]) -> T:
    scope = call.request.scope
    return await call.shared(Coalescer).read((call.caller.namespace, scope["path"], scope["query_string"]), read)


async def get_run(reader: RunReader, run_id: str) -> RunDetail:
    """Return the status, params and outputs of a run."""
    return await _read_detail(reader, await reader.inspect(OutlineQuery(run_id, brief=True)))


async def _read_detail(reader: RunReader, outline: RunOutline) -> RunDetail:
    versions = await read_versions(reader, outline.view)
    detail = evolve(run_detail(outline, now_ms()), version=versions.own, current_version=versions.current)
    detail = evolve(detail, has_conversation=await has_conversation(reader, outline.view))
    if is_upgradable(outline.view) and (versions.can_upgrade or versions.new_release):
        return evolve(detail, operations=(*detail.operations, "upgrade"))
    return detail


async def get_graph(call: Call, reader: RunReader, run_id: str, path: StepPath = "", at: At | None = None) -> RunGraph:
    """Return the steps and dependencies of a run, or of the scope at `path`. Maps and loops are collapsed."""
    return run_graph(await _coalesce(call, lambda: reader.inspect(OutlineQuery(run_id, path, at))), path)


async def get_step(call: Call, reader: RunReader, run_id: str, path: StepPath, at: At | None = None) -> StepDetail:
    """Return the inputs, result, attempts and artifacts of a step, and the reasons for its status."""
    return await _coalesce(call, lambda: read_step(reader, run_id, path, at))


async def list_items(
    call: Call,
    reader: RunReader,
    run_id: str,
    path: StepPath,
    status: str = "",
    search: str = "",
    at: At | None = None,
    cursor: Cursor = "",
    limit: Limit = 100,
) -> ItemList:
    """List the items of a map or the iterations of a loop. `search` matches a part of their index, key or label."""
    if status and status not in STATUSES:
        raise UsageError(f"unknown status {status[:80]!r}", hint=f"expected one of {', '.join(STATUSES)}")
    query = ItemQuery(run_id, path, at, status, search, _number(cursor) or 0, limit)
    return await _coalesce(call, lambda: read_items(reader, query))


async def list_calls(
    call: Call,
    reader: RunReader,
    run_id: str,
    path: StepPath = "",
    search: str = "",
    failed: bool = False,
    start: Position = 0,
    end: Position | None = None,
    before: Position | None = None,
    after: Position | None = None,
    limit: Limit = 50,
    step: StepPath = "",
) -> CallSlice:
    """List the latest steps that an async run, or its async sub-flow at `path`, has called. A loop is one entry.

    Pass a loop's `start` and `end` to list its calls. `search` matches a part of the name, the arguments or the source
    location, and `failed` the calls that failed or contain a failure. For other pages, pass the response's `earlier`
    as `before`, or its `later` as `after`. `step` selects only the call with that name.
    """
    if before is not None and after is not None:
        raise UsageError("`before` and `after` exclude each other", hint="pass only one of them")
    query = CallQuery(run_id, path, search, failed, start, end, before, after, limit, step)
    return await _coalesce(call, lambda: reader.inspect(query))


async def list_events(
    call: Call,
    reader: RunReader,
    run_id: str,
    path: StepPath = "",
    what: str = "",
    search: str = "",
    order: Literal["asc", "desc"] = "asc",
    cursor: Cursor = "",
    limit: Limit = 100,
) -> EventList:
    """List the events of a run or a step. `search` matches a part of the path or reason. Any `seq` is a cursor."""
    query = EventQuery(run_id, (path,) if path else (), what, search, _number(cursor), order == "desc", limit)
    page = await _coalesce(call, lambda: reader.inspect(query))
    if not page.events:
        await read_shape(reader, run_id, path)  # raises UnknownRun
    return EventList(page.events, str(page.events[-1].seq) if page.has_more else None)


async def get_history(call: Call, reader: RunReader, run_id: str) -> RunHistory:
    """Return the number of events in a run, and up to 1000 evenly spaced ones."""
    sample = await _coalesce(call, lambda: reader.inspect(SampleQuery(run_id)))
    return RunHistory(sample.events, sample.total)


async def get_timeline(call: Call, reader: RunReader, run_id: str) -> Timeline:
    """Return the steps and attempts of a run over time, with its critical path."""
    return await _coalesce(call, lambda: read_timeline(reader, run_id, now_ms()))


async def get_explanation(call: Call, reader: RunReader, run_id: str) -> Explanation:
    """Explain the status and the duration of a run."""
    return await _coalesce(call, lambda: read_explanation(reader, run_id, now_ms()))


async def stream_run(call: Call, run_id: str, brief: bool = False) -> Response:
    """Stream the latest state of a run as `update` events. The stream stays open, since a run can be retried.

    With `brief`, the graph omits most finished calls of async flows.
    """

    async def poll(reader: RunReader, _cursor: str) -> Update:
        outline = await reader.inspect(OutlineQuery(run_id, brief=brief))
        run, graph = await _read_detail(reader, outline), run_graph(outline)
        # Hooks, queue positions and a killed process change the state without an event.
        content = msgspec.json.encode((evolve(run, took_ms=0), [(node.status, node.reason) for node in graph.nodes]))
        cursor = f"{outline.seq}-{blake2b(content, digest_size=6).hexdigest()}"
        return Update(cursor, message("update", cursor, RunUpdate(run, graph)))

    return event_stream(call, poll, lambda _: ("run", run_id, brief))


async def stream_events(call: Call, run_id: str, cursor: Cursor = "") -> Response:
    """Stream each event of a run once, in `events` batches. `end` follows when the run has finished."""

    async def poll(reader: RunReader, after: str) -> Update:
        is_finished = (await reader.summary(run_id)).status in FINAL  # before the read, so that no event is missed
        page = await reader.inspect(EventQuery(run_id, cursor=_number(after)))
        after = str(page.events[-1].seq) if page.events else after
        batch = message("events", after, EventList(page.events, after))
        return Update(after, batch, page.has_more, is_finished and not page.has_more)

    return event_stream(call, poll, lambda after: ("events", run_id, after), cursor)


async def get_assessment(call: Call, reader: RunReader, run_id: str) -> RunAssessment:
    """Return the anomalies of a run and its estimated time remaining."""
    return await _coalesce(call, lambda: reader.inspect(AssessmentQuery(run_id)))


async def get_flow_grid(reader: RunReader, name: str, limit: Annotated[int, Meta(ge=1, le=100)] = 25) -> FlowGrid:
    """Return the status and duration of each step in the latest runs of a flow."""
    return await read_grid(reader, name, limit, now_ms())


async def get_flow_trends(reader: RunReader, name: str, limit: Limit = 100) -> FlowTrends:
    """Return the durations and the success rate of the latest runs of a flow."""
    return await read_trends(reader, name, limit, now_ms())


async def get_conversation(
    reader: RunReader, run_id: str, cursor: Cursor = "", limit: StepLimit = 40
) -> ConversationPage:
    """Return the latest messages, tool calls and approvals of a run's agents. The next page has earlier ones."""
    page = await read_conversation(reader, run_id, decode_cursor(cursor, str) or "", limit)
    return ConversationPage(page.items, encode_cursor(page.next_cursor))


ROUTES = (
    Route("GET", "/runs/{run_id}/conversation", get_conversation, "Workflows/Step"),
    Route("GET", "/runs/{run_id}", get_run, "Workflows/Inspect"),
    Route("GET", "/runs/{run_id}/graph", get_graph, "Workflows/Inspect"),
    Route("GET", "/runs/{run_id}/step", get_step, "Workflows/Step"),
    Route("GET", "/runs/{run_id}/items", list_items, "Workflows/Inspect"),
    Route("GET", "/runs/{run_id}/calls", list_calls, "Workflows/Inspect"),
    Route("GET", "/runs/{run_id}/events", list_events, "Workflows/Events"),
    Route("GET", "/runs/{run_id}/history", get_history, "Workflows/Events"),
    Route("GET", "/runs/{run_id}/timeline", get_timeline, "Workflows/Inspect"),
    Route("GET", "/runs/{run_id}/explanation", get_explanation, "Workflows/Inspect"),
    Route("GET", "/runs/{run_id}/assessment", get_assessment, "Workflows/Inspect"),
    Route("GET", "/runs/{run_id}/stream", stream_run, "Workflows/Watch", media_type=EVENT_STREAM, schema=RunUpdate),
    Route(
        "GET",
        "/runs/{run_id}/events/stream",
        stream_events,
        "Workflows/Watch",
        media_type=EVENT_STREAM,
        schema=EventList,
    ),
    Route("GET", "/flows/{name}/grid", get_flow_grid, "Workflows/Inspect"),
    Route("GET", "/flows/{name}/trends", get_flow_trends, "Workflows/List"),
)
