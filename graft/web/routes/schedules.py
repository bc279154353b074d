"""Routes for schedules and their backfills."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated, Final

from attrs import frozen
from msgspec import Meta

from graft.api.deployments import MAX_BACKFILL_BATCH, ScheduleView
from graft.api.protocol import RunReader, Service
from graft.errors import UnknownRun, UsageError
from graft.plan.deployment import scheduled_run_id
from graft.use_cases.operations.schedules import backfill_times, find_schedule, to_declaration
from graft.web.problems import not_found
from graft.web.records import Cursor, Limit, ReasonRequest, StartedRun, paginate
from graft.web.routing import Route

READ: Final = "Workflows/Schedules"

Bound = Annotated[
    str, Meta(max_length=64, description="An inclusive ISO 8601 date or time, in the schedule's time zone.")
]


@frozen
class ScheduleList:
    """A page of schedules."""

    items: list[ScheduleView]
    next_cursor: str | None


@frozen
class BackfillRequest:
    """A range of scheduled times, which ends now by default. At most `parallel` of its runs execute at a time."""

    start: Bound
    end: Bound | None = None
    parallel: Annotated[int, Meta(ge=1, le=MAX_BACKFILL_BATCH)] = 1


@frozen
class BackfillTime:
    """A scheduled time. `status` is that of its run, or null if a backfill would start one."""

    at: int
    run_id: str
    status: str | None
    is_parked: bool = False
    is_queued: bool = False


@frozen
class BackfillPreview:
    """The scheduled times in a range, oldest first."""

    items: list[BackfillTime]


@frozen
class BackfillResult:
    """The ids of the runs that a backfill queued, and the number of scheduled times that already had a run."""

    started: Sequence[str]
    existing: int


async def list_schedules(reader: RunReader, flow: str = "", limit: Limit = 1000, cursor: Cursor = "") -> ScheduleList:
    """List the schedules by name."""
    schedules = [schedule for schedule in await reader.schedules() if flow in ("", schedule.flow)]
    return ScheduleList(*paginate(schedules, lambda schedule: (schedule.name,), limit, cursor))


async def get_schedule(reader: RunReader, name: str) -> ScheduleView:
    """Return a schedule with its recent history."""
    schedules = await reader.schedules()
    try:
        return find_schedule(schedules, name[:400])
    except UsageError as error:
        raise not_found(error.message, hint=error.hint) from None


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
    """Start a schedule's run now, regardless of its overlap policy."""
    schedule = await get_schedule(service, name)
    return StartedRun(await service.trigger_schedule(name, f"{schedule.flow}-{request_id}" if request_id else None))


async def preview_backfill(reader: RunReader, name: str, start: Bound, end: Bound | None = None) -> BackfillPreview:
    """List the past scheduled times in a range, and their existing runs."""
    items = []
    for at in await _times(reader, name, start, end):
        run_id = scheduled_run_id(name, at)
        try:
            run = await reader.summary(run_id)
            items.append(BackfillTime(at, run_id, run.condition, run.is_parked, run.is_queued))
        except UnknownRun:
            items.append(BackfillTime(at, run_id, None))
    return BackfillPreview(items)


async def backfill_schedule(service: Service, name: str, body: BackfillRequest) -> BackfillResult:
    """Queue a run for each past scheduled time in a range that has none.

    The queue is durable, runs oldest first, and does not delay the schedule's regular runs. If the request fails part
    way, repeat it to queue the remaining runs.
    """
    times = await _times(service, name, body.start, body.end)
    started = await service.backfill_schedule(name, times, body.parallel)
    return BackfillResult(started, len(times) - len(started))


async def _times(reader: RunReader, name: str, start: str, end: str | None) -> list[int]:
    schedule = to_declaration(await get_schedule(reader, name))
    return backfill_times(schedule, start, end or None, names=("start", "end"), limit=MAX_BACKFILL_BATCH)


ROUTES = (
    Route("GET", "/schedules", list_schedules, READ),
    Route("GET", "/schedules/{name}", get_schedule, READ),
    Route("DELETE", "/schedules/{name}", delete_schedule, "Workflows/RemoveSchedules"),
    Route("POST", "/schedules/{name}/pause", pause_schedule, "Workflows/PauseSchedule"),
    Route("POST", "/schedules/{name}/unpause", unpause_schedule, "Workflows/PauseSchedule"),
    Route("POST", "/schedules/{name}/trigger", trigger_schedule, "Workflows/TriggerSchedule", status=201),
    Route("GET", "/schedules/{name}/backfill", preview_backfill, READ),
    Route("POST", "/schedules/{name}/backfill", backfill_schedule, "Workflows/BackfillSchedule"),
)
