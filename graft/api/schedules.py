"""Response records for schedules."""

from __future__ import annotations

from attrs import frozen

MAX_BACKFILL_BATCH = 1000  # scheduled times per request


@frozen
class MomentView:
    """The outcome of one scheduled time.

    Attributes:
        at: The scheduled time, as Unix time in milliseconds.
        run_id: The run that was started, or "" if none was. `why` has the explanation.
        missed: The number of scheduled times that were skipped along with it.
    """

    at: int
    run_id: str = ""
    why: str = ""
    missed: int = 0


@frozen
class ScheduleView:
    """A schedule and its recent history.

    Attributes:
        cron: A cron expression in the time zone `tz`. An interval schedule has `every_ms` instead.
        paused: Who paused it and why, or "" if it is active.
        next_at: The next scheduled time, or None while it is paused.
        past: The most recent scheduled times, oldest first.
        due_at: The oldest scheduled time that has not been handled. It is in the past if the schedule is late.
    """

    name: str
    flow: str
    cron: str
    tz: str
    every_ms: int
    overlap: str
    catch_up: str
    jitter_ms: int
    paused: str
    next_at: int | None
    past: tuple[MomentView, ...]
    due_at: int | None = None
