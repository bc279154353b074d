"""Looking up schedules and backfilling their past runs."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from datetime import date, datetime, timedelta
from itertools import islice, takewhile
from pathlib import Path
from typing import TYPE_CHECKING, Any
from zoneinfo import ZoneInfo

from graft.api.operations import Resume
from graft.errors import GraftError, UnknownRun, UsageError
from graft.platform.wall_clock import now_ms
from graft.statuses import FINAL
from graft.utilities.suggestions import closest

if TYPE_CHECKING:
    from graft.api.deployments import Deploy, ScheduleView
    from graft.api.protocol import Service
    from graft.api.runs import RunSummary
    from graft.plan.deployment import DeclaredSchedule
    from graft.use_cases.connections.location import Location
    from graft_dsl import Compiled

Report = Callable[["RunSummary", bool], None]  # a finished or blocked run, and whether it existed before the backfill
MAX_BACKFILL_RUNS = 10_000
TIME_HINT = "a date such as 2026-03-01, or a time such as 2026-03-01T06:00"


def backfill_times(
    schedule: DeclaredSchedule,
    begin: str,
    end: str | None,
    *,
    names: tuple[str, str] = ("--from", "--to"),
    limit: int = MAX_BACKFILL_RUNS,
) -> list[int]:
    """Return the past scheduled times in a range. Dates match `schedule.date`, which matters around DST changes.

    Errors refer to the bounds by their `names`.
    """
    from graft.calendars import scheduled_date, scheduled_times
    from graft.plan.types import parse_timestamp

    now = now_ms()
    first = parse_bound(begin, schedule.tz, names[0])
    last = now if end is None else parse_bound(end, schedule.tz, names[1], whole=True)
    if first > last:
        raise UsageError(f"{names[0]} is later than {'now' if end is None else names[1]}")
    first_day, last_day = parse_timestamp("date", begin) or date.min, parse_timestamp("date", end or "") or date.max
    past = takewhile(lambda time: time <= min(last, now), scheduled_times(schedule, first - 1))
    times = list(islice((at for at in past if first_day <= scheduled_date(schedule, at) <= last_day), limit + 1))
    if len(times) > limit:
        raise UsageError(f"more than {limit} scheduled times", hint="choose a shorter range")
    return times


def choose_schedule(schedules: Sequence[DeclaredSchedule], name: str | None, flow: str) -> DeclaredSchedule:
    """Return the schedule called `name`, or the only one. Raises UsageError."""
    matches = [
        schedule for schedule in schedules if name is None or name in (schedule.name, schedule.name.partition(":")[2])
    ]
    if len(matches) == 1:
        return matches[0]
    names = ", ".join(schedule.name for schedule in schedules)
    what = "has no schedules" if not schedules else "has several schedules" if matches else f"has no schedule {name}"
    raise UsageError(f"{flow} {what}", hint=f"--schedule: one of {names}" if names else None)


def parse_bound(text: str, zone: str, option: str, *, whole: bool = False) -> int:
    """Parse a range bound to Unix milliseconds, clamped to 0. With `whole`, a date means the end of that day."""
    from graft.plan.types import parse_timestamp

    day, time = parse_timestamp("date", text), parse_timestamp("datetime", text)
    if not isinstance(time, datetime):
        raise UsageError(f"{option}: {text} is not a time", hint=TIME_HINT)
    if day is not None and whole:
        time += timedelta(days=1, microseconds=-1)
        folds = (time.replace(tzinfo=ZoneInfo(zone), fold=fold) for fold in (0, 1))
        time = max(folds, key=datetime.timestamp)  # the last hour of the day may repeat
    return max(0, int((time if time.tzinfo else time.replace(tzinfo=ZoneInfo(zone))).timestamp() * 1000))


class Backfill:
    """A backfill of one schedule."""

    def __init__(self, engine: Service, compiled: Compiled | Deploy, schedule: DeclaredSchedule) -> None:
        self._engine, self._compiled, self._schedule = engine, compiled, schedule
        self._errors: list[GraftError] = []
        self._failed = 0

    async def run(self, times: Sequence[int], parallel: int, base: Path, report: Report) -> int:
        """Start or resume a run for each scheduled time, wait for them, and return how many did not succeed."""
        import trio

        from graft.api.validation import scheduled_params

        params = {at: scheduled_params(self._schedule, self._compiled.plan, at) for at in times}  # fail early
        slots = trio.Semaphore(parallel)

        async def run_one(time: int, started: trio.Event) -> None:
            try:
                run_id, existing = await self._start(time, params[time], base)
                started.set()
                await self._follow(run_id, existing, report)
            except GraftError as error:
                self._errors.append(error)
                nursery.cancel_scope.cancel()
            finally:
                slots.release()

        async with trio.open_nursery() as nursery:
            for time in times:
                await slots.acquire()
                nursery.start_soon(run_one, time, started := trio.Event())
                await started.wait()  # queued runs execute in submission order
        if self._errors:
            raise self._errors[0]
        return self._failed

    async def _start(self, time: int, params: dict[str, Any], base: Path) -> tuple[str, RunSummary | None]:
        """Start or resume the run for a scheduled time. Return its id and its previous state, if it existed."""
        from graft.api.starts import Start

        run_id, existing = await self.find(time)
        if existing is None:
            plan = self._compiled.plan
            name, retention = self._schedule.name, self._compiled.retention
            await self._engine.start_run(
                Start(plan, params, base, run_id, schedule=name, moment=time, retention=retention)
            )
        elif existing.status not in FINAL and existing.is_interrupted:
            await self._engine.submit(Resume(run_id))
        return run_id, existing

    async def _follow(self, run_id: str, existing: RunSummary | None, report: Report) -> None:
        if existing is None or existing.status not in FINAL:
            is_reported = False
            async for event in self._engine.watch(run_id):
                if not is_reported and event.what in ("uncertain", "paused", "waiting"):
                    summary = await self._engine.summary(run_id)
                    if is_reported := summary.status not in FINAL and bool(summary.paused or summary.waiting):
                        report(summary, existing is not None)
        summary = await self._engine.summary(run_id)
        self._failed += summary.status != "succeeded"
        report(summary, existing is not None)

    async def find(self, timestamp: int) -> tuple[str, RunSummary | None]:
        from graft.plan.deployment import scheduled_run_id

        run_id = scheduled_run_id(self._schedule.name, timestamp)
        try:
            return run_id, await self._engine.summary(run_id)
        except UnknownRun:
            return run_id, None


async def unfired_schedules_warning(service: Service, location: Location, flow: str, declared: Sequence[str]) -> str:
    """Return a warning if nothing will start the scheduled runs of a flow, or an empty string."""
    from graft.use_cases.connections.data_directory import has_scheduler

    stored = [schedule for schedule in await service.schedules() if schedule.flow == flow]
    remedies = []
    if set(declared) - {schedule.name for schedule in stored}:
        remedies.append(f"add it with `graft deploy FLOW{location.flags}`")
    elif all(schedule.paused for schedule in stored):
        return ""
    if not location.is_remote and not has_scheduler(location.data):
        remedies.append(f"start `graft serve` on {location.data} before this program")
    return f"warning: nothing will fire the schedule of {flow}: {', and '.join(remedies)}" if remedies else ""


def find_schedule(schedules: Sequence[ScheduleView], name: str) -> ScheduleView:
    """Return the schedule called `name`, or raise UsageError."""
    for schedule in schedules:
        if schedule.name == name:
            return schedule
    close = closest(name, [schedule.name for schedule in schedules])
    hint = f"did you mean {close[0]}?" if close else "`graft schedule ls` lists them"
    raise UsageError(f"there is no schedule {name}", hint=hint)


def to_declaration(schedule: ScheduleView) -> DeclaredSchedule:
    """Return a declaration with only the timing fields of a stored schedule."""
    from graft.plan.deployment import DeclaredSchedule

    return DeclaredSchedule(schedule.name, schedule.cron, schedule.tz, schedule.every_ms)
