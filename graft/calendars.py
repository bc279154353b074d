"""Computation of scheduled times. All timestamps are milliseconds since the Unix epoch.

`cronsim` expands a cron expression to local times. Daylight saving transitions follow RFC 5545 (3.3.5):

- A nonexistent time is shifted by the length of the gap, so 02:30 becomes 03:30. Times that then coincide fire once.
- An ambiguous time fires on its first occurrence, or on both if the hour field is `*`.

`every` intervals are counted from the Unix epoch and ignore time zones.
"""

from __future__ import annotations

from collections.abc import Iterator
from datetime import UTC, date, datetime, timedelta
from functools import lru_cache
from hashlib import blake2b
from heapq import heappop, heappush
from itertools import count, islice
from typing import TYPE_CHECKING, Final

import msgspec

from graft.plan.deployment import LATE_MS, MAX_SCHEDULES, DeclaredSchedule, decode_schedule

if TYPE_CHECKING:  # imported lazily
    from zoneinfo import ZoneInfo

MIN_INTERVAL_MS: Final = 1000
MAX_TIMES_PER_CALL: Final = 200  # scheduled times examined per call, to bound its latency
MAX_DST_GAP: Final = timedelta(hours=3)  # the longest DST transition
SHORTHANDS: Final = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}
_REFERENCE_DATE: Final = datetime(2024, 1, 1)  # noqa: DTZ001 - a local time


def check_cron(text: str) -> None:
    """Raise ValueError if a cron expression is invalid."""
    if text.startswith("@") and text not in SHORTHANDS:
        raise ValueError(f"unknown shorthand: expected one of {', '.join(SHORTHANDS)}")
    fields = SHORTHANDS.get(text, text).split()
    if len(fields) != 5:
        raise ValueError(f"expected 5 fields, got {len(fields)}")
    from cronsim import CronSim, CronSimError

    try:
        has_match = next(CronSim(" ".join(fields), _REFERENCE_DATE), None) is not None
    except CronSimError as error:
        raise ValueError(str(error)[:1].lower() + str(error)[1:]) from None
    if not has_match:
        raise ValueError("no date matches in the next 50 years")


def describe_cron(text: str) -> str:
    """Put a valid cron expression into words."""
    from cronsim import CronSim

    cron = CronSim(SHORTHANDS.get(text, text), _REFERENCE_DATE)
    # If either day field may match, a full range matches every day. `explain` would describe only the other field.
    if not cron.day_and and (cron.days.issuperset(range(1, 32)) or cron.weekdays.issuperset(range(8))):
        minute, hour, _, month, _ = text.split()
        return describe_cron(f"{minute} {hour} * {month} *")
    return cron.explain()


def zone_name(zone: object) -> object:
    """Return the name of a `ZoneInfo` or of `datetime.UTC`, and any other object as it is."""
    from zoneinfo import ZoneInfo

    if zone is UTC:
        return "UTC"
    return zone.key if isinstance(zone, ZoneInfo) and zone.key else zone


def check_zone(name: str) -> None:
    """Raise ValueError if the time zone is unknown."""
    try:
        _zone(name)
    except OSError, ValueError, KeyError:
        raise ValueError("no such time zone") from None


def _zone(name: str) -> ZoneInfo:
    from graft.utilities.time_zones import load_zone

    return load_zone(name)


def scheduled_times(schedule: DeclaredSchedule, after: int) -> Iterator[int]:
    """Yield the scheduled times later than `after`, in order."""
    if not schedule.every_ms:
        return _cron_times(SHORTHANDS.get(schedule.cron, schedule.cron), _zone(schedule.tz), after)
    return (number * schedule.every_ms for number in count(after // schedule.every_ms + 1))


def _cron_times(cron: str, zone: ZoneInfo, after: int) -> Iterator[int]:
    """Yield the matching times in order. Times shifted by a DST transition are deferred until they are next."""
    from cronsim import CronSim

    every_hour = cron.split()[1] == "*"
    deferred: list[int] = []
    start = datetime.fromtimestamp(after // 1000, zone).replace(tzinfo=None) - MAX_DST_GAP
    for local in CronSim(cron, start):
        first, second = (int(local.replace(tzinfo=zone, fold=fold).timestamp()) * 1000 for fold in (0, 1))
        if second < first:  # the time falls in a DST gap
            heappush(deferred, first)
            continue
        if second > first and every_hour:
            heappush(deferred, second)
        while deferred and deferred[0] <= first:
            if (shifted := heappop(deferred)) > after:
                yield (after := shifted)
        if first > after:
            yield (after := first)
    yield from sorted({shifted for shifted in deferred if shifted > after})


def first_common_time(one: DeclaredSchedule, other: DeclaredSchedule, after: int, until: int) -> int | None:
    """Return the first time later than `after`, and up to `until`, that both schedules include."""
    for _ in range(MAX_TIMES_PER_CALL):
        times = [next(scheduled_times(schedule, after), until + 1) for schedule in (one, other)]
        if max(times) > until:
            return None
        if min(times) == max(times):
            return times[0]
        after = max(times) - 1
    return None


def local_time(schedule: DeclaredSchedule, scheduled_at: int) -> datetime:
    """Convert a timestamp to the schedule's time zone."""
    return datetime.fromtimestamp(scheduled_at // 1000, _zone(schedule.tz))


def scheduled_date(schedule: DeclaredSchedule, scheduled_at: int) -> date:
    """Return the date of a scheduled time. A time that a DST gap pushes past midnight keeps its date."""
    local = local_time(schedule, scheduled_at).replace(tzinfo=None)
    earlier = local_time(schedule, scheduled_at - MAX_DST_GAP // timedelta(milliseconds=1))
    unshifted = earlier.replace(tzinfo=None) + MAX_DST_GAP  # as if the clocks had not changed
    if not schedule.cron or unshifted.date() >= local.date():
        return local.date()
    from cronsim import CronSim

    def matches(time: datetime) -> bool:
        return next(CronSim(SHORTHANDS.get(schedule.cron, schedule.cron), time - timedelta(seconds=1)), None) == time

    return unshifted.date() if matches(unshifted) and not matches(local) else local.date()


def check_schedule(schedule: DeclaredSchedule) -> None:
    """Raise ValueError if a schedule is invalid."""
    if bool(schedule.cron) == bool(schedule.every_ms):
        raise ValueError("exactly one of `cron` and `every` is required")
    if schedule.cron:
        check_cron(schedule.cron)
    elif schedule.every_ms < MIN_INTERVAL_MS:
        raise ValueError(f"the interval must be at least {MIN_INTERVAL_MS} ms")
    check_zone(schedule.tz)
    if schedule.jitter_ms < 0:
        raise ValueError("the jitter must not be negative")


def starts_at(schedule: DeclaredSchedule, scheduled_at: int) -> int:
    """Return the start time of a scheduled run, including its deterministic jitter."""
    if not schedule.jitter_ms:
        return scheduled_at
    digest = blake2b(f"{schedule.name}@{scheduled_at}".encode(), digest_size=8).digest()
    return scheduled_at + int.from_bytes(digest, "big") % (schedule.jitter_ms + 1)


@lru_cache(maxsize=2 * MAX_SCHEDULES)
def next_start(rule: bytes, after: int) -> int | None:
    """Return the start time for an encoded schedule's first time later than `after`, if there is one."""
    schedule = decode_schedule(rule)
    return next((starts_at(schedule, scheduled_time) for scheduled_time in scheduled_times(schedule, after)), None)


class Due(msgspec.Struct, frozen=True):
    """A scheduled time that is due.

    A run starts for it unless `is_missed`. `missed` counts the skipped times. With `is_backfill`, the run queues
    regardless of the `overlap` policy.
    """

    scheduled_at: int
    is_missed: bool = False
    missed: int = 0
    is_backfill: bool = False


def next_due(schedule: DeclaredSchedule, after: int, now: int) -> Due | None:
    """Return the first time after `after` that is due at `now`, or None. A long backlog takes several calls."""
    elapsed: list[int] = []
    is_late = False
    for scheduled_at in islice(scheduled_times(schedule, after), MAX_TIMES_PER_CALL):
        start = starts_at(schedule, scheduled_at)
        if start > now:
            break
        is_late = now - start > LATE_MS
        if schedule.catch_up == "all":  # backfilled runs must not be skipped for overlapping
            return Due(scheduled_at, is_backfill=is_late or schedule.overlap == "skip")
        if schedule.catch_up == "none" and not is_late:
            return Due(scheduled_at, missed=len(elapsed))
        elapsed.append(scheduled_at)
    if not elapsed:
        return None
    if schedule.catch_up == "none":
        return Due(elapsed[-1], is_missed=True, missed=len(elapsed))
    if len(elapsed) == MAX_TIMES_PER_CALL:  # later times may be due too
        return Due(elapsed[-2], is_missed=True, missed=len(elapsed) - 1)
    return Due(elapsed[-1], missed=len(elapsed) - 1, is_backfill=is_late)
