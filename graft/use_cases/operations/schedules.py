"""Looking up schedules and backfilling their past runs."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import date, datetime, timedelta
from itertools import islice, takewhile
from typing import TYPE_CHECKING

from graft.errors import UsageError
from graft.formatting import counted, join_names
from graft.platform.wall_clock import now_ms
from graft.utilities.suggestions import closest

if TYPE_CHECKING:
    from graft.api.deployments import ScheduleView
    from graft.api.protocol import RunReader, Service
    from graft.plan.deployment import DeclaredSchedule
    from graft.use_cases.connections.location import Location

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
    from graft.utilities.time_zones import load_zone

    day, time = parse_timestamp("date", text), parse_timestamp("datetime", text)
    if not isinstance(time, datetime):
        raise UsageError(f"{option}: {text} is not a time", hint=TIME_HINT)
    if day is not None and whole:
        time += timedelta(days=1, microseconds=-1)
        folds = (time.replace(tzinfo=load_zone(zone), fold=fold) for fold in (0, 1))
        time = max(folds, key=datetime.timestamp)  # the last hour of the day may repeat
    return max(0, int((time if time.tzinfo else time.replace(tzinfo=load_zone(zone))).timestamp() * 1000))


async def unfired_schedules_warning(service: Service, location: Location, flow: str, declared: Sequence[str]) -> str:
    """Return a warning if nothing will start the scheduled runs of a flow, or an empty string."""
    from graft.api.deployments import ScheduleQuery
    from graft.use_cases.connections.data_directory import has_scheduler

    stored = await service.schedules(flow, ScheduleQuery(is_brief=True))
    remedies = []
    if set(declared) - {schedule.name for schedule in stored}:
        remedies.append(f"add it with `graft deploy FLOW{location.flags}`")
    elif all(schedule.paused for schedule in stored):
        return ""
    if not location.is_remote and not has_scheduler(location.data):
        remedies.append(f"start `graft serve` on {location.data} before this program")
    return f"warning: nothing will fire the schedule of {flow}: {', and '.join(remedies)}" if remedies else ""


async def broken_schedules_warning(reader: RunReader, flow: str, version: int) -> str:
    """Return a warning that names the dynamic schedules which activating a version would break, or ""."""
    from graft.api.deployments import ScheduleQuery

    broken = await reader.schedules(flow, ScheduleQuery(broken_by=version, is_brief=True))
    if not broken:
        return ""
    names = join_names([schedule.name for schedule in broken])
    return f"version {version} does not accept the params of {counted(len(broken), 'schedule')} ({names})"


async def find_schedule(reader: RunReader, name: str) -> ScheduleView:
    """Return the schedule called `name`, or raise UsageError."""
    from graft.api.deployments import ScheduleQuery

    if name and (found := await reader.schedules("", ScheduleQuery(name=name))):
        return found[0]
    others = await reader.schedules("", ScheduleQuery(limit=200, is_brief=True))
    close = closest(name, [schedule.name for schedule in others])
    hint = f"did you mean {close[0]}?" if close else "`graft schedule ls` lists them"
    raise UsageError(f"there is no schedule {name}", hint=hint)


def to_declaration(schedule: ScheduleView) -> DeclaredSchedule:
    """Return the declaration of a stored schedule, whose view must not be brief."""
    from graft.plan.deployment import decode_schedule

    return decode_schedule(schedule.rule.encode())
