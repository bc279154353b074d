"""Construction of schedule views."""

from __future__ import annotations

from graft.api.schedules import MomentView, ScheduleView
from graft.calendars import scheduled_times
from graft.engine.records import Schedule
from graft.plan.schedules import decode_schedule


def schedule_view(schedule: Schedule, now: int) -> ScheduleView:
    """Describe a schedule, with its next time after `now` (wall ms)."""
    declared = decode_schedule(schedule.rule)
    next_at = None if schedule.paused else next(scheduled_times(declared, max(schedule.last_time, now)), None)
    return ScheduleView(
        name=schedule.name,
        flow=schedule.flow,
        cron=declared.cron,
        tz=declared.tz,
        every_ms=declared.every_ms,
        overlap=declared.overlap,
        catch_up=declared.catch_up,
        jitter_ms=declared.jitter_ms,
        paused=schedule.paused,
        next_at=next_at,
        past=tuple(MomentView(firing.moment, firing.run_id, firing.why, firing.missed) for firing in schedule.past),
        due_at=None if schedule.paused else next(scheduled_times(declared, schedule.last_time), None),
    )
