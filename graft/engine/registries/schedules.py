"""Replicated schedule state.

The leader computes scheduled times (`graft.engine.driver.scheduler`) and may report one repeatedly. A schedule accepts
only times after the last one it handled, so none fires twice despite clock jumps or failovers. Its runs share a
concurrency key, and `overlap` decides what happens when that key is held.

A run that a user triggers takes the key too, but never costs a scheduled run: it cancels none, and the times that fall
due while it has the key queue instead of being skipped.

A dynamic schedule belongs to the program that has created it, so no version of its flow removes or replaces it. If one
declares a schedule with the same name, that takes effect at the first deployment after the dynamic one is removed.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from attrs import evolve

from graft.engine import deadlines, suspects
from graft.engine.commands import FireSchedule, PauseSchedule, PutSchedule, RemoveSchedules, SetSchedules, StartRun
from graft.engine.deadlines import Deadline
from graft.engine.records import Meta, Run, Schedule, ScheduleFiring, schedule_key
from graft.engine.replay_rules import DUE_TIME_RULES, INHERITED_PAUSE_RULES, STRICT_RULES
from graft.engine.scheduler import concurrency
from graft.engine.scheduler.admission import EXISTS
from graft.engine.scheduler.concurrency import PROCEED, WAIT
from graft.engine.state import State
from graft.errors import PlanError
from graft.namespaces import namespace_of, qualify, unqualified
from graft.plan import Concurrency
from graft.plan.apps import declared_schedules, release_key, release_of
from graft.plan.deployment import (
    BY_PROGRAM,
    LATE_MS,
    MAX_SCHEDULES,
    DeclaredSchedule,
    check_names,
    decode_schedule,
    encode_schedule,
    scheduled_run_id,
)

MAX_WAITING: Final = 100  # queued runs per schedule
MAX_PAST: Final = 20  # firings remembered per schedule
MAX_PAUSES: Final = 100  # of removed schedules, remembered per deployment
MAX_FORMER_TIMINGS: Final = 8  # per schedule
MAX_PERIODS: Final = 8  # of `Meta.firing_periods`
UNKNOWN_SCHEDULE: Final = "there is no such schedule"
CHANGED: Final = "the schedule was changed in the meantime"
ALREADY_FIRED: Final = "this moment is over"
PAUSED: Final = "the schedule is paused"
BY_FILE: Final = "by its flow"  # `paused = true`
IS_DECLARED: Final = "its flow declares a schedule with that name"
TOO_MANY: Final = f"there are already {MAX_SCHEDULES:,} schedules, which is the limit"
UNDECLARED: Final = "because no connected worker declares it"
MISSED: Final = "missed: no scheduler was running"
SKIPPED: Final = "the run before it goes on"
FULL: Final = f"{MAX_WAITING} runs of it wait already"

QUEUE: Final = Concurrency(when_full="queue", max_queue=MAX_WAITING)
OVERLAPS: Final[dict[str, Concurrency]] = {
    "skip": Concurrency(when_full="reject"),
    "queue": QUEUE,
    "cancel_running": Concurrency(when_full="cancel_running"),
}


def declare(s: State, command: SetSchedules) -> str | None:
    plan = s.plans[command.plan].plan
    flow = plan.stored_name
    try:
        declarations = [decode_schedule(rule) for rule in command.schedules]
        check_names(declarations, plan.name)
    except PlanError as error:
        return str(error)
    names = [qualify(plan.namespace, declared.name) for declared in declarations]
    existing = of_flow(s, flow)
    removed = [stored for stored in existing if not stored.is_dynamic and stored.name not in names]
    added = {name: declared for name, declared in zip(names, declarations, strict=True) if name not in s.schedules}
    recovery_pause = suspects.retain_pause(s, flow)
    pauses = _transfer_pauses(s, flow, removed, added) if s.meta.rules >= INHERITED_PAUSE_RULES else {}
    for stored in removed:
        s.delete(stored)
        s.changed_schedules.discard(stored.name)
    for name, declared, rule in zip(names, declarations, command.schedules, strict=True):
        schedule = s.schedules.get(name)
        if schedule is None:
            schedule = Schedule(name=name, flow=flow, paused=pauses.get(name) or recovery_pause)
            s.add(schedule)
        elif schedule.is_dynamic:
            continue
        _edit(s, schedule)
        if schedule.rule and s.meta.rules >= DUE_TIME_RULES:
            _retire_timing(s, schedule, declared)
        elif schedule.rule != rule:
            schedule.last_time = max(schedule.last_time, s.meta.clock)
        schedule.plan, schedule.base, schedule.rule = command.plan, command.base, rule
        schedule.overlap = declared.overlap
        if declared.paused:
            schedule.paused = (_lasting_pause(schedule) if recovery_pause else held_pause(schedule)) or BY_FILE
    return None


def put(s: State, command: PutSchedule) -> str | None:
    """Create or replace a dynamic schedule. A pause stays, unless the replaced rule has asked for it."""
    try:
        declared = decode_schedule(command.rule)
    except PlanError as error:
        return str(error)
    name = qualify(namespace_of(command.flow), declared.name)
    schedule = s.schedules.get(name)
    if schedule is not None and not schedule.is_dynamic:
        return IS_DECLARED
    if command.replaces != (b"" if schedule is None else schedule.rule):
        return CHANGED
    if schedule is None:
        if len(s.schedules) >= MAX_SCHEDULES:
            return TOO_MANY
        schedule = Schedule(name=name, flow=command.flow)
        s.add(schedule)
    _edit(s, schedule)
    old = decode_schedule(schedule.rule) if schedule.rule else None
    if old is None or old.paused:
        schedule.last_time = max(schedule.last_time, s.meta.clock)
    elif s.meta.rules >= DUE_TIME_RULES:
        _retire_timing(s, schedule, declared)
    elif (old.cron, old.tz, old.every_ms) != (declared.cron, declared.tz, declared.every_ms):
        schedule.last_time = max(schedule.last_time, s.meta.clock)
    schedule.rule = command.rule
    schedule.base = command.base
    schedule.overlap = declared.overlap
    if schedule.paused in ("", BY_PROGRAM):
        schedule.paused = BY_PROGRAM if declared.paused else ""
    return None


def _retire_timing(s: State, schedule: Schedule, new: DeclaredSchedule) -> None:
    """Record the timing that `new` replaces. The leader needs it to tell which of the unhandled times were due."""
    old = decode_schedule(schedule.rule)
    now = s.meta.clock
    if old.catch_up == "none" and new.catch_up != "none":
        # The times that were missed before the edit stay missed.
        schedule.last_time = max(schedule.last_time, now - LATE_MS - old.jitter_ms)
    if _timing(old) == _timing(new):
        return
    timings = [(timing, until) for timing, until in schedule.former_timings if until > schedule.last_time]
    if len(timings) == MAX_FORMER_TIMINGS:
        _, schedule.last_time = timings.pop(0)
    schedule.former_timings = (*timings, (_timing(old), now))


def _timing(rule: DeclaredSchedule) -> bytes:
    return encode_schedule(DeclaredSchedule("", rule.cron, rule.tz, rule.every_ms, jitter_ms=rule.jitter_ms))


def of_flow(s: State, flow: str) -> list[Schedule]:
    return [s.schedules[name] for name in sorted(name for name, stored in s.schedules.items() if stored.flow == flow)]


def _edit(s: State, schedule: Schedule) -> None:
    s.edit(schedule)
    s.changed_schedules.add(schedule.name)


def held_pause(schedule: Schedule) -> str:
    """Return a schedule's pause, unless a worker would end it."""
    return "" if schedule.paused == UNDECLARED else schedule.paused


def _lasting_pause(schedule: Schedule) -> str:
    """Return a schedule's pause, unless a worker or `ResumeFirings` would end it."""
    return "" if schedule.paused == suspects.PAUSED else held_pause(schedule)


def is_silenced(schedule: Schedule) -> bool:
    """Return whether a schedule is paused deliberately, so that the times which it skips are not late."""
    return bool(_lasting_pause(schedule))


def follow_workers(s: State, only_flow: str = "") -> None:
    """Pause the schedules of apps that no connected worker declares, and resume those that one declares again.

    They are not deleted, because the worker may only be restarting. Without any worker, nothing changes.
    """
    if s.meta.rules < STRICT_RULES:
        return
    members = (member for member in s.members.values() if member.live and not member.standby)
    declared = declared_schedules(entry for member in members for entry in member.slots)
    for flow, deployment in sorted(s.deployments.items()):
        release = release_of(flow, deployment.current.base)
        if release is None or only_flow not in ("", flow) or not s.releases[release_key(*release)].has_workers:
            continue
        for rule in map(decode_schedule, deployment.current.schedules):
            schedule = s.schedules.get(qualify(namespace_of(flow), rule.name))
            note = "" if (release, rule.name) in declared else UNDECLARED
            if schedule is None or schedule.is_dynamic or held_pause(schedule) or schedule.paused == note:
                continue
            _edit(s, schedule)
            schedule.paused = note
            if not note and rule.catch_up == "none":  # For `catch_up`, this pause counts as downtime.
                schedule.last_time = max(schedule.last_time, s.meta.clock - LATE_MS - rule.jitter_ms)


def pauses_of(s: State, flow: str) -> dict[str, str]:
    """Return the notes of a deployed flow's paused schedules by name, including those that a version has removed."""
    pauses = dict(s.deployments[flow].pauses)
    for schedule in of_flow(s, flow):
        if _lasting_pause(schedule) and not schedule.is_dynamic:
            pauses[schedule.name] = schedule.paused
    return pauses


def _transfer_pauses(
    s: State, flow: str, removed: list[Schedule], added: dict[str, DeclaredSchedule]
) -> dict[str, str]:
    """Return the pauses with which new schedules start, by name.

    One that differs from a removed schedule only in its name keeps that one's state. Any other paused schedule may have
    been both renamed and edited, so it pauses the remaining new ones. Its deployment also remembers it for a rollback.
    """
    deployment = s.deployments.get(flow)
    remembered = dict(deployment.pauses if deployment else ())
    pauses = {name: remembered.pop(name) for name in added if name in remembered}
    unmatched, orphaned = dict(added), dict[str, str]()
    for schedule in removed:
        old = decode_schedule(schedule.rule)
        twins = [name for name, new in unmatched.items() if evolve(new, name=old.name, paused=old.paused) == old]
        if twins:
            del unmatched[twins[0]]
            pauses.setdefault(twins[0], _lasting_pause(schedule))
        elif _lasting_pause(schedule):
            orphaned[schedule.name] = schedule.paused
    if deployment is not None:
        s.edit(deployment)
        deployment.pauses = tuple((remembered | orphaned).items())[-MAX_PAUSES:]
    return dict.fromkeys(unmatched, next(iter(orphaned.values()), "")) | pauses


def remove(s: State, command: RemoveSchedules) -> None:
    for name in command.schedules:
        if name in s.schedules:
            delete(s, s.schedules[name])


def delete(s: State, schedule: Schedule) -> None:
    if not schedule.is_dynamic:
        suspects.retain_pause(s, schedule.flow)
    s.delete(schedule)
    s.changed_schedules.discard(schedule.name)


def pause(s: State, command: PauseSchedule) -> str | None:
    schedule = s.schedules.get(command.schedule)
    if schedule is None:
        return UNKNOWN_SCHEDULE
    _edit(s, schedule)
    if schedule.paused and not command.paused:
        schedule.last_time = max(schedule.last_time, s.meta.clock)
    schedule.paused = (command.note or "by a person") if command.paused else ""
    if not command.paused and not schedule.is_dynamic:
        follow_workers(s, schedule.flow)
    return None


def is_triggered(s: State, command: StartRun) -> bool:
    """Return whether a start is an extra run of a schedule, as opposed to the backfill of one of its times."""
    if s.meta.rules < STRICT_RULES or command.schedule not in s.schedules:
        return False
    return command.run_id != scheduled_run_id(command.schedule, command.scheduled_time)


def check_trigger(s: State, name: str) -> str | None:
    """Return a rejection reason if an extra run of a schedule can neither start nor wait."""
    key = schedule_key(name)
    verdict = concurrency.check_key(s, key, QUEUE)
    if verdict == PROCEED or (verdict == WAIT and s.schedules[name].overlap == "queue"):
        return None
    if verdict != WAIT:
        return FULL
    holder = _holder(s, name)
    active = "another run" if holder is None else unqualified(holder.id)
    return f"{active} is still active, and the runs of {unqualified(name)} must not overlap; wait for it, or cancel it"


def _holder(s: State, name: str) -> Run | None:
    """Return the run that has a schedule's key."""
    return next((s.unfinished_run(owner[0]) for owner in s.keys.all_holders(schedule_key(name))), None)


def _overlap_of(s: State, schedule: Schedule, *, is_backfill: bool) -> Concurrency:
    holder = _holder(s, schedule.name) if schedule.overlap == "skip" and s.meta.rules >= STRICT_RULES else None
    follows_trigger = holder is not None and holder.id != scheduled_run_id(schedule.name, holder.scheduled_time)
    return QUEUE if is_backfill or follows_trigger else OVERLAPS[schedule.overlap]


def is_full(s: State, schedule: Schedule, *, is_backfill: bool) -> bool:
    """Return whether the schedule's queue is full, in which case the leader retries later."""
    waiting = s.keys.count_waiting(schedule_key(schedule.name))
    return waiting >= MAX_WAITING and _overlap_of(s, schedule, is_backfill=is_backfill) == QUEUE


def fire(s: State, command: FireSchedule, start: Callable[[StartRun, Concurrency], str | None]) -> str | None:
    """Handle a scheduled time. `start` starts the run or returns a rejection reason."""
    schedule = s.schedules.get(command.schedule)
    if schedule is None:
        return UNKNOWN_SCHEDULE
    for time in () if is_silenced(schedule) else command.missed_times:
        if time > max(schedule.last_time, schedule.missed_until):
            _set_deadline(s, schedule, time, f"not started: paused {schedule.paused}" if schedule.paused else MISSED)
    if schedule.paused:
        return PAUSED
    if command.scheduled_time <= schedule.last_time:
        return ALREADY_FIRED
    if command.plan != target(s, schedule)[0]:
        return CHANGED
    run_id, reason = command.run_id, command.reason
    if run_id:
        if is_full(s, schedule, is_backfill=command.is_backfill):
            return FULL
        reason = _start(s, schedule, command, start) or ""
        if reason == EXISTS:  # a user already started the run for this time
            reason = ""
    _set_deadline(s, schedule, command.scheduled_time, "" if reason == SKIPPED else reason)
    _edit(s, schedule)
    schedule.last_time = command.scheduled_time
    schedule.former_timings = tuple(entry for entry in schedule.former_timings if entry[1] > schedule.last_time)
    past = ScheduleFiring(command.scheduled_time, "" if reason else run_id, reason, command.missed)
    schedule.past = (*schedule.past, past)[-MAX_PAST:]
    if s.meta.rules >= STRICT_RULES:
        _record_period(s)
    return None


def _set_deadline(s: State, schedule: Schedule, time: int, reason: str) -> None:
    """Have a `late` hook report why a time has started no run. Without a reason, withdraw any such report."""
    is_known = time <= schedule.missed_until
    delay = deadlines.delay_of(s, target(s, schedule)[0]) if reason or is_known else 0
    if not delay:
        return
    due = time - s.meta.clock_offset + delay
    deadline = Deadline(scheduled_run_id(schedule.name, time), schedule=schedule.name, reason=reason)
    if not reason:
        deadlines.remove(s, due, deadline)
    elif not is_known:
        deadlines.add(s, due, deadline)
        _edit(s, schedule)
        schedule.missed_until = time


def target(s: State, schedule: Schedule) -> tuple[str, str]:
    return schedule.target(s.deployments.get(schedule.flow))


def _record_period(s: State) -> None:
    """Extend the latest period in which firings were at most `LATE_MS` apart, or begin another."""
    meta = s.meta
    s.edit(meta)
    periods = list(meta.firing_periods)
    is_continued = bool(periods) and 0 <= meta.clock - periods[-1][1] <= LATE_MS
    since = periods.pop()[0] if is_continued else meta.clock
    meta.firing_periods = (*periods, (since, meta.clock))[-MAX_PERIODS:]


def attended_at(meta: Meta, due: int, now: int) -> int:
    """Return the first time since `due` at which a leader is known to have been firing schedules, or else `now`.

    That decides whether a time was missed. Otherwise, a leader that needs minutes to work through a burst would miss
    its end, and so would its successor.
    """
    return min([now, *(max(due, since) for since, until in meta.firing_periods if due <= until)])


def _start(
    s: State, schedule: Schedule, command: FireSchedule, start: Callable[[StartRun, Concurrency], str | None]
) -> str | None:
    policy = _overlap_of(s, schedule, is_backfill=command.is_backfill)
    if concurrency.check_key(s, schedule_key(schedule.name), policy) not in (PROCEED, WAIT):
        return SKIPPED
    run = StartRun(
        command.run_id,
        command.plan,
        command.params,
        target(s, schedule)[1],
        key=command.key,
        schedule=schedule.name,
        scheduled_time=command.scheduled_time,
    )
    return start(run, policy)
