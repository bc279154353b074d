"""Routes for schedules and their backfills."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from typing import Annotated, Any, Final, Literal

from attrs import Factory, asdict, evolve, frozen
from msgspec import Meta

from graft.api.deployments import MAX_BACKFILL_BATCH, ScheduleQuery, ScheduleView
from graft.api.dynamic_schedules import build_dynamic
from graft.api.protocol import RunReader, Service
from graft.api.repairs import OnStale
from graft.api.runs import RunSummary
from graft.errors import ErrorCode, RunConflict, UnknownFlow, UsageError
from graft.plan.deployment import CatchUp, Overlap, scheduled_run_id
from graft.statuses import FINAL
from graft.use_cases.bulk.backfills import count_triggered, find_run
from graft.use_cases.operations.schedules import backfill_times, find_schedule, to_declaration
from graft.use_cases.repairs.reruns import Rerun, RerunMode
from graft.web.problems import Problem, not_found, to_problem
from graft.web.records import Cursor, Limit, ReasonRequest, StartedRun, decode_cursor, paginate
from graft.web.routes.operations import BulkFailure, StalePolicy, bulk_failure, stale_check
from graft.web.routing import Call, Route
from graft.web.version_files import open_planner

READ: Final = "Workflows/Schedules"

Bound = Annotated[
    str, Meta(max_length=64, description="An inclusive ISO 8601 date or time, in the schedule's time zone.")
]
Mode = Annotated[
    RerunMode,
    Meta(description="Retry the existing runs that did not succeed, or repeat every step of all finished ones."),
]
Search = Annotated[str, Meta(max_length=400, description="Words to find in the name, tenant or params.")]
Force = Annotated[bool, Meta(description="Let a rerun repeat `once` steps, and continue past cleanup.")]


@frozen
class ScheduleList:
    """A page of schedules. With a `state`, `total` counts them on all pages."""

    items: list[ScheduleView]
    next_cursor: str | None
    total: int | None = None


@frozen
class ScheduleRequest:
    """The keys of a schedule, with either `cron` or `every`.

    Attributes:
        params: Constant params. Their strings are never evaluated.
        computed_params: An expression for each further param, such as `schedule.date`.
        tenant: The tenant of its runs.
    """

    cron: str | None = None
    every: float | str | None = None
    tz: str | None = None
    params: dict[str, Any] = Factory(dict)
    computed_params: dict[str, str] = Factory(dict)
    overlap: Overlap = "skip"
    catch_up: CatchUp = "none"
    jitter: float | str | None = None
    paused: bool = False
    tenant: str | int | None = None


@frozen
class BackfillRequest:
    """A range of scheduled times, which ends now by default. At most `parallel` of its runs execute at a time.

    Attributes:
        generations: If given, only these runs are rerun, and each only if it still has this generation.
        digests: Those of the preview, by run id. A run whose plan has changed is not rerun.
        no_triggers: Fire no flow triggers. The runs still count as inputs of joins.
    """

    start: Bound
    end: Bound | None = None
    parallel: Annotated[int, Meta(ge=1, le=MAX_BACKFILL_BATCH)] = 1
    rerun: Mode | None = None
    force: Force = False
    on_stale: StalePolicy | None = None
    generations: dict[str, int] | None = None
    digests: dict[str, str] = Factory(dict)
    no_triggers: bool = False


@frozen
class BackfillTime:
    """A scheduled time. `status` is that of its run, or null if a backfill would start one.

    Attributes:
        is_rerun: True if the run is selected for a rerun. It is then rerun unless it has a `refusal`.
        digest: The name of the plan of that rerun.
    """

    at: int
    run_id: str
    status: str | None
    is_parked: bool = False
    is_queued: bool = False
    generation: int = 0
    is_rerun: bool = False
    refusal: Problem | None = None
    digest: str = ""


@frozen
class BackfillPreview:
    """The scheduled times in a range, oldest first, and the most runs of each flow that their runs may trigger."""

    items: list[BackfillTime]
    triggered: dict[str, int]


@frozen
class BackfillResult:
    """The ids of the runs that a backfill queued, and the number of scheduled times that already had a run.

    Attributes:
        rerun: The existing runs that it has reopened.
        failed: Those that it could not reopen. Repeat the request with the `generations` of the blocked ones.
    """

    started: Sequence[str]
    existing: int
    rerun: Sequence[str] = ()
    failed: Sequence[BulkFailure] = ()


async def list_schedules(
    reader: RunReader,
    flow: str = "",
    search: Search = "",
    tenant: str = "",
    state: Literal["paused", "broken"] | None = None,
    limit: Limit = 1000,
    cursor: Cursor = "",
) -> ScheduleList:
    """List the schedules by name. One is broken if the current version of its flow cannot serve it."""
    after = decode_cursor(cursor, tuple[str]) or ("",)
    query = ScheduleQuery(search=search, tenant=tenant, state=state or "")
    schedules = await reader.schedules(flow, evolve(query, after=after[0], limit=limit + 1))
    total = len(await reader.schedules(flow, evolve(query, is_brief=True))) if state else None
    return ScheduleList(*paginate(schedules, lambda schedule: (schedule.name,), limit, cursor), total)


async def get_schedule(reader: RunReader, name: str) -> ScheduleView:
    """Return a schedule with its recent history."""
    try:
        return await find_schedule(reader, name[:400])
    except UsageError as error:
        raise not_found(error.message, hint=error.hint) from None


async def put_schedule(service: Service, name: str, body: ScheduleRequest) -> None:
    """Create or replace the schedule `FLOW:NAME`, which always starts the current version of a deployed flow."""
    from graft_dsl.python.references import Misuse
    from graft_dsl.python.scope_variables import expression

    keys: Any = asdict(body, recurse=False)
    for param, text in keys.pop("computed_params").items():
        try:
            keys["params"] = {**keys["params"], param: expression(text)}
        except Misuse as error:
            raise UsageError(f"`computed_params`: `{param}`: {error}") from None
    flow, _, local_name = name.partition(":")
    await service.put_schedule(build_dynamic(flow, local_name, keys))


async def delete_schedule(service: Service, name: str) -> None:
    """Delete a schedule. Its runs continue."""
    await get_schedule(service, name)
    await service.remove_schedules([name])


async def pause_schedule(service: Service, name: str, body: ReasonRequest) -> None:
    """Pause a schedule."""
    await get_schedule(service, name)
    await service.pause_schedule(name, body.reason)


async def unpause_schedule(service: Service, name: str, body: ReasonRequest) -> None:
    """Unpause a schedule. Runs missed while paused are not backfilled."""
    await get_schedule(service, name)
    await service.pause_schedule(name, body.reason, undo=True)


async def trigger_schedule(service: Service, name: str, request_id: str) -> StartedRun:
    """Start a schedule's run now. If another is active, this is a conflict, unless its `overlap` is `queue`."""
    schedule = await get_schedule(service, name)
    return StartedRun(await service.trigger_schedule(name, f"{schedule.flow}-{request_id}" if request_id else None))


async def preview_backfill(
    call: Call,
    reader: RunReader,
    name: str,
    start: Bound,
    end: Bound | None = None,
    rerun: Mode | None = None,
    force: Force = False,
    on_stale: StalePolicy | None = None,
) -> BackfillPreview:
    """List the past scheduled times in a range, and their existing runs."""
    times = await _times(reader, name, start, end)
    items = []
    async with _open_rerun(call, reader, name, rerun, on_stale, force=force) as reruns:
        for at in times:
            run = await find_run(reader, name, at)
            if run is None:
                items.append(BackfillTime(at, scheduled_run_id(name, at), None))
                continue
            item = BackfillTime(at, run.run_id, run.condition, run.is_parked, run.is_queued, run.generation)
            if reruns is not None and reruns.selects(run):
                item = evolve(item, is_rerun=True)
                try:
                    item = evolve(item, digest=(await reruns.plan(reader, run)).preview.digest)
                except UsageError as error:
                    item = evolve(item, refusal=to_problem(error))
            items.append(item)
    return BackfillPreview(items, dict(await count_triggered(reader, name, times, reruns)))


async def backfill_schedule(call: Call, service: Service, name: str, body: BackfillRequest) -> BackfillResult:
    """Queue a run for each past scheduled time in a range that has none, and optionally rerun the existing ones.

    The queue is durable, runs oldest first, and does not delay the schedule's regular runs. If the request fails part
    way, repeat it to queue the remaining runs. Reruns use the current deployed version, and are not queued: those for
    which there is no room are reported as blocked.
    """
    times = await _times(service, name, body.start, body.end)
    result = BackfillResult((), 0)
    async with _open_rerun(call, service, name, body.rerun, body.on_stale, force=body.force) as reruns:
        if reruns is not None:
            runs = [run for at in times if (run := await find_run(service, name, at)) is not None]
            rerun = evolve(reruns, digests=body.digests, no_triggers=body.no_triggers)
            result = await _rerun(service, rerun, runs, body)
    started = await service.backfill_schedule(name, times, body.parallel, body.no_triggers)
    return evolve(result, started=started, existing=len(times) - len(started))


async def _rerun(service: Service, rerun: Rerun, runs: list[RunSummary], body: BackfillRequest) -> BackfillResult:
    """Reopen the selected runs, oldest first, until one is blocked."""
    selected = list(filter(rerun.selects, runs))
    if (seen := body.generations) is not None:
        # A run that has moved on since the preview is a conflict, whatever its status is now.
        current = (run for run in runs if run.run_id in seen)
        listed = (run for run in current if rerun.selects(run) or run.generation != seen[run.run_id])
        selected = [evolve(run, generation=seen[run.run_id]) for run in listed]
    active = sum(run.status not in FINAL and run.generation > 1 for run in runs)
    reopened: list[str] = []
    failed: list[BulkFailure] = []
    for run in selected:
        try:
            if active + len(reopened) >= body.parallel or (failed and failed[-1].is_blocked):
                raise RunConflict(f"run {run.run_id} waits for earlier reruns", code=ErrorCode.KEY_HELD)
            await rerun.submit(service, run)
            reopened.append(run.run_id)
        except UsageError as error:
            failed.append(bulk_failure(run.run_id, error))
    return BackfillResult((), 0, reopened, failed)


@asynccontextmanager
async def _open_rerun(
    call: Call, reader: RunReader, name: str, mode: RerunMode | None, policy: OnStale | None, *, force: bool
) -> AsyncIterator[Rerun | None]:
    """Yield the rerun on the current version of a schedule's flow, or None without a `mode`."""
    if mode is None:
        yield None
        return
    flow = (await get_schedule(reader, name)).flow
    try:
        version = (await reader.deployment(flow)).content
    except UnknownFlow:
        hint = f"deploy it, or use `graft backfill FILE --rerun {mode}`"
        raise RunConflict(f"{flow} is not deployed, so it has no current version to rerun on", hint=hint) from None
    check = evolve(stale_check(call, policy), compares_runs=True)
    async with open_planner(check) as planner:
        yield Rerun(mode, version, planner, force)


async def _times(reader: RunReader, name: str, start: str, end: str | None) -> list[int]:
    schedule = to_declaration(await get_schedule(reader, name))
    return backfill_times(schedule, start, end or None, names=("start", "end"), limit=MAX_BACKFILL_BATCH)


ROUTES = (
    Route("GET", "/schedules", list_schedules, READ),
    Route("GET", "/schedules/{name}", get_schedule, READ),
    Route("PUT", "/schedules/{name}", put_schedule, "Workflows/PutSchedule"),
    Route("DELETE", "/schedules/{name}", delete_schedule, "Workflows/RemoveSchedules"),
    Route("POST", "/schedules/{name}/pause", pause_schedule, "Workflows/PauseSchedule"),
    Route("POST", "/schedules/{name}/unpause", unpause_schedule, "Workflows/PauseSchedule"),
    Route("POST", "/schedules/{name}/trigger", trigger_schedule, "Workflows/TriggerSchedule", status=201),
    Route("GET", "/schedules/{name}/backfill", preview_backfill, READ),
    Route("POST", "/schedules/{name}/backfill", backfill_schedule, "Workflows/BackfillSchedule"),
)
