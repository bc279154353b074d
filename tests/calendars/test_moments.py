"""Scheduled times, checked against an independent brute-force calendar."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from functools import lru_cache
from itertools import pairwise, takewhile
from zoneinfo import ZoneInfo

import pytest

from graft.calendars import (
    LATE_MS,
    MAX_TIMES_PER_CALL,
    Due,
    check_cron,
    check_zone,
    local_time,
    next_due,
    scheduled_times,
    starts_at,
)
from graft.plan.deployment import DeclaredSchedule

MINUTE, HOUR, DAY = 60_000, 3_600_000, 86_400_000
RANGES = ((0, 59), (0, 23), (1, 31), (1, 12), (0, 6))
ZONES = ("Europe/Amsterdam", "America/New_York", "Australia/Lord_Howe", "UTC")
CRONS = (
    "0 2 * * *",
    "30 2 * * *",
    "*/30 2 * * *",
    "0 * * * *",
    "*/20 1-3 * * 0",
    "15 3 1 * *",
    "5,35 2 * 3,4,10,11 *",
    "10,20,40 1,2 * * *",
    "0 12 13 * 5",
)


def ms(text: str) -> int:
    return int(datetime.fromisoformat(text).timestamp()) * 1000


START_MS, END = ms("2027-01-01T00:00Z"), ms("2028-01-01T00:00Z")


def field(text: str, first: int, last: int) -> set[int]:
    values: set[int] = set()
    for part in text.split(","):
        span, _, step = part.partition("/")
        low, _, high = span.partition("-")
        start, end = (first, last) if span == "*" else (int(low), int(high or low))
        values |= set(range(start, end + 1, int(step or 1)))
    return values


@lru_cache
def offsets(zone: str) -> list[tuple[int, int]]:
    """Return (timestamp, UTC offset) for each half hour of the year. Offsets change only at these times."""
    known = ZoneInfo(zone)
    timestamps = []
    for timestamp in range(START_MS - HOUR, END, 30 * MINUTE):
        offset = datetime.fromtimestamp(timestamp // 1000, known).utcoffset()
        assert offset is not None
        timestamps.append((timestamp, round(offset.total_seconds() * 1000)))
    return timestamps


def by_hand(cron: str, zone: str) -> list[int]:
    """Compute a year of scheduled times by brute force.

    A time skipped by DST fires after the transition. A repeated time fires once, unless the schedule covers every hour.
    """
    words = cron.split()
    minutes, hours, days, months, weekdays = (field(word, *span) for word, span in zip(words, RANGES, strict=True))
    either = not any(words[at].startswith("*") for at in (2, 4))

    def in_half_hour(local: int) -> Iterator[int]:
        at = datetime.fromtimestamp(local // 1000, UTC)
        of_days = (at.day in days, at.isoweekday() % 7 in weekdays)
        if at.hour in hours and at.month in months and (any(of_days) if either else all(of_days)):
            yield from (local + (minute - at.minute) * MINUTE for minute in minutes if 0 <= minute - at.minute < 30)

    timestamps: set[int] = set()
    latest, before = 0, 0  # the latest local half hour seen, and its offset
    for timestamp, offset in offsets(zone):
        local = timestamp + offset
        for skipped in range(latest + 30 * MINUTE, local, 30 * MINUTE) if latest else ():
            timestamps.update(timestamp - before for timestamp in in_half_hour(skipped))
        if local > latest or words[1] == "*":
            timestamps.update(timestamp - offset for timestamp in in_half_hour(local))
        latest, before = max(latest, local), offset
    return sorted(timestamp for timestamp in timestamps if START_MS < timestamp < END)


def year(schedule: DeclaredSchedule, after: int = START_MS) -> list[int]:
    return list(takewhile(lambda timestamp: timestamp < END, scheduled_times(schedule, after)))


@pytest.mark.parametrize("zone", [ZONES[0], *(pytest.param(zone, marks=pytest.mark.slow) for zone in ZONES[1:])])
@pytest.mark.parametrize("cron", CRONS)
def test_year_matches_the_reference_calendar(cron: str, zone: str) -> None:
    times = year(DeclaredSchedule("f", cron, zone))
    assert times == by_hand(cron, zone)
    for at in range(0, len(times), max(1, len(times) // 20)):  # iteration can start anywhere
        assert next(scheduled_times(DeclaredSchedule("f", cron, zone), times[at] - 1)) == times[at]


def on(day: str, cron: str, zone: str) -> list[str]:
    """Return a day's scheduled times in local time."""
    schedule = DeclaredSchedule("f", cron, zone)
    start = int(datetime.fromisoformat(day).replace(tzinfo=ZoneInfo(zone)).timestamp()) * 1000

    def shown() -> Iterator[datetime]:
        yield from (local_time(schedule, timestamp) for timestamp in scheduled_times(schedule, start - 1))

    last = datetime.fromisoformat(day).date()
    return [f"{timestamp:%H:%M%z}" for timestamp in takewhile(lambda timestamp: timestamp.date() == last, shown())]


def test_dst_transitions() -> None:
    amsterdam, new_york, lord_howe = ZONES[:3]
    assert on("2027-03-28", "30 2 * * *", amsterdam) == ["03:30+0200"]  # there is no 02:30
    assert on("2027-03-28", "*/30 2 * * *", amsterdam) == ["03:00+0200", "03:30+0200"]
    assert on("2027-10-31", "30 2 * * *", amsterdam) == ["02:30+0200"]  # 02:30 occurs twice
    assert on("2027-10-31", "0 1-3 * * *", amsterdam) == ["01:00+0200", "02:00+0200", "03:00+0100"]
    assert len(on("2027-03-28", "0 * * * *", amsterdam)) == 23
    assert len(on("2027-10-31", "0 * * * *", amsterdam)) == 25
    assert on("2027-03-14", "0 2 * * *", new_york) == ["03:00-0400"]
    assert on("2027-11-07", "30 1 * * *", new_york) == ["01:30-0400"]
    assert on("2027-10-03", "15 2 * * *", lord_howe) == ["02:45+1100"]  # half an hour is missing
    assert on("2027-04-04", "45 1 * * *", lord_howe) == ["01:45+1100"]


def test_fixed_interval() -> None:
    often = DeclaredSchedule("f", every_ms=90 * MINUTE)
    times = year(often)
    assert times[0] == ms("2027-01-01T01:30Z")
    assert {later - earlier for earlier, later in pairwise(times)} == {90 * MINUTE}


@pytest.mark.parametrize(
    ("cron", "wrong"),
    [
        ("0 25 * * *", "bad hour"),
        ("* * *", "expected 5 fields, got 3"),
        ("* * * * * *", "5 fields, got 6"),
        ("@often", "unknown shorthand"),
        ("0 0 31 2 *", "bad day-of-month"),
        ("0 0 31 4 * ", "bad day-of-month"),
        ("", "5 fields, got 0"),
    ],
)
def test_invalid_cron_expression_is_rejected(cron: str, wrong: str) -> None:
    with pytest.raises(ValueError, match=wrong):
        check_cron(cron)


@pytest.mark.parametrize("zone", ["Europe/Amsterdm", "../etc/passwd", "/etc/localtime", "", "x\0y", "Europe"])
def test_invalid_time_zone_is_rejected(zone: str) -> None:
    with pytest.raises(ValueError, match="no such time zone"):
        check_zone(zone)


def test_jitter_is_deterministic() -> None:
    schedule = DeclaredSchedule("f", "@daily", jitter_ms=HOUR)
    delays = [starts_at(schedule, timestamp) - timestamp for timestamp in year(schedule)]
    assert delays == [starts_at(schedule, timestamp) - timestamp for timestamp in year(schedule)]
    assert 0 <= min(delays) < HOUR // 8 < 7 * HOUR // 8 < max(delays) <= HOUR
    assert starts_at(DeclaredSchedule("g", "@daily", jitter_ms=HOUR), START_MS) != starts_at(schedule, START_MS)


# Due and missed runs


def daily(catch_up: str) -> DeclaredSchedule:
    return DeclaredSchedule("f", "@daily", catch_up=catch_up)  # type: ignore[arg-type]


def test_nothing_is_due_before_its_time() -> None:
    assert next_due(daily("all"), START_MS, START_MS + DAY - 1) is None
    for catch_up in ("none", "last", "all"):
        assert next_due(daily(catch_up), START_MS, START_MS + DAY) == Due(START_MS + DAY, is_backfill=catch_up == "all")


def test_after_a_week_of_downtime() -> None:
    now = START_MS + 7 * DAY + HOUR
    assert next_due(daily("none"), START_MS, now) == Due(START_MS + 7 * DAY, is_missed=True, missed=7)
    assert next_due(daily("last"), START_MS, now) == Due(START_MS + 7 * DAY, missed=6, is_backfill=True)
    assert next_due(daily("all"), START_MS, now) == Due(START_MS + DAY, is_backfill=True)


def test_run_within_the_lateness_limit_is_not_missed() -> None:
    now = START_MS + 7 * DAY + LATE_MS
    assert next_due(daily("none"), START_MS, now) == Due(START_MS + 7 * DAY, missed=6)


@pytest.mark.parametrize(
    "count", [MAX_TIMES_PER_CALL - 1, MAX_TIMES_PER_CALL, MAX_TIMES_PER_CALL + 1, 5 * MAX_TIMES_PER_CALL]
)
def test_long_backlog_is_processed_in_batches(count: int) -> None:
    now, after, missed = START_MS + count * DAY + HOUR, START_MS, 0
    due = next_due(daily("last"), after, now)
    while due is not None and due.is_missed:
        after, missed = due.scheduled_at, missed + due.missed
        due = next_due(daily("last"), after, now)
    assert due is not None
    assert (due.scheduled_at, missed + due.missed) == (START_MS + count * DAY, count - 1)
    assert timedelta(milliseconds=due.scheduled_at - START_MS).days == count
