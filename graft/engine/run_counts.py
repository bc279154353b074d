"""The counts of each flow's runs, which let a reader describe a queue of any length without visiting it.

An unfinished run has one *activity*. It is `running` if one of its steps is, `queued` if otherwise it lacks a slot, a
pool, a key or a worker, and else `waiting`. The queued runs also have rows in the `keys` table, oldest first.

The counts follow from the records that a section has changed. Updating them at each transition instead would miss the
operations that delete or rewrite steps, and scanning a run's steps would make a wide map quadratic.

A run that predates `COUNT_RULES` has no activity, and joins the counts when it next changes.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import lru_cache
from hashlib import blake2b
from operator import itemgetter
from typing import Any, Final

from graft.engine.records import MinuteCounts, ReleaseCounts, Run, RunCounts, Step, run_key
from graft.engine.replay_rules import COUNT_RULES, RELEASE_COUNT_RULES
from graft.engine.state import State
from graft.plan.apps import release_key, release_of, split_app_base
from graft.reasons import parse_reason
from graft.statuses import BAD, FINAL

QUEUED: Final = "queued"
RUNNING: Final = "running"
WAITING: Final = "waiting"

MINUTE_MS: Final = 60_000
PERIOD_MINUTES: Final = 60

_step_fields: Final = itemgetter(*map(Step.__struct_fields__.index, ("status", "reason", "member")))
_run_fields: Final = itemgetter(*map(Run.__struct_fields__.index, ("status", "generation")))


def queue_prefix(flow: str) -> bytes:
    """Return the prefix of a flow's queued runs in `keys`. Their `queued_since` and their number follow it."""
    return b"q" + blake2b(flow.encode(), digest_size=7).digest()


def recent_minutes(counts: RunCounts, wall: int) -> tuple[MinuteCounts, ...]:
    """Return the counts of the period that ends with the minute of `wall`."""
    return tuple(entry for entry in counts.minutes if entry.minute > wall // MINUTE_MS - PERIOD_MINUTES)


@lru_cache(maxsize=256)
def _step_activity(status: str, reason: str, member: str) -> str:
    if member or status == "ready":
        return RUNNING
    if status == "queued" or (status == "waiting" and parse_reason(reason).kind == "unplaceable"):
        return QUEUED
    return WAITING


def count_steps(steps: Iterable[Step]) -> tuple[int, int]:
    """Return how many steps are running, and how many are queued."""
    activities = [_step_activity(step.status, step.reason, step.member) for step in steps]
    return activities.count(RUNNING), activities.count(QUEUED)


def activity_of(run: Run, running_steps: int, queued_steps: int) -> str:
    """Return the activity of a run, or "" if it has finished."""
    if run.status in FINAL:
        return ""
    if run.paused or run.due_wall:
        return WAITING
    if running_steps:
        return RUNNING
    return QUEUED if queued_steps or run.status == "queued" else WAITING


def estimate_queued_since(s: State, run: Run) -> int:
    """Return the wall time since which a run of earlier rules has been queued."""
    started = [
        step.started_wall
        for step in s.steps_of_run(run.no)
        if step.started_wall and _step_activity(step.status, step.reason, step.member) == QUEUED
    ]
    return max(1, min(started, default=run.started_wall) - s.meta.clock_offset)


def update(s: State) -> None:
    """Count the changes of the current section. Call this once, just before it commits.

    A run's activity depends on all its steps, so it is set only after every changed record has been counted.
    """
    if s.meta.rules < COUNT_RULES:
        return
    changed: dict[int, Run] = {}
    started: set[int] = set()
    served: set[int] = set()
    for record, before in s.edits():
        if type(record) is Step:
            run = s.runs.get(record.run)
            if run is None:
                continue
            changed[run.no] = run
            _count_step(s, run, record, before)
            if run.queued_since and _is_served(s, record):
                served.add(run.no)
        elif type(record) is Run and not record.deleted:
            changed[record.no] = record
            has_started = _is_start(record, before)
            if has_started:
                started.add(record.no)
            was_unfinished = before is not None and _run_fields(before)[0] not in FINAL
            if has_started or (was_unfinished and record.status in FINAL):
                _count_in_minute(s, record, has_started=has_started)
                if record.status in FINAL and s.releases:
                    _count_in_release(s, record)

    for run in changed.values():
        if not run.activity and run.status not in FINAL:
            _join_counts(s, run, has_started=run.no in started)
        _set_activity(s, run, is_served=run.no in served)


def _join_counts(s: State, run: Run, *, has_started: bool) -> None:
    """Count the steps of a run that has no counts to adjust: it has just started, or predates `COUNT_RULES`."""
    s.edit(run)
    run.running_steps, run.queued_steps = count_steps(s.steps_of_run(run.no))
    if not has_started and activity_of(run, run.running_steps, run.queued_steps) == QUEUED:
        run.queued_since = estimate_queued_since(s, run)


def _is_start(run: Run, before: tuple[Any, ...] | None) -> bool:
    """Return whether this section has created a run, or reopened a finished one."""
    if before is None:
        return True
    status, generation = _run_fields(before)
    return status in FINAL and (run.status not in FINAL or run.generation != generation)


def _is_served(s: State, step: Step) -> bool:
    """Return whether a step has got the slot that its run was queued for.

    The function of an async flow does not count. It has its own slots, so it would make a whole backlog look new.
    """
    if not step.member or step.deleted:
        return False
    scope = s.scope_of(step)
    return scope.history is None or scope.is_call(step.ordinal)


def _count_step(s: State, run: Run, step: Step, before: tuple[Any, ...] | None) -> None:
    old = WAITING if before is None else _step_activity(*_step_fields(before))
    new = WAITING if step.deleted else _step_activity(step.status, step.reason, step.member)
    if old != new and run.activity:
        s.edit(run)
        run.running_steps += (new == RUNNING) - (old == RUNNING)
        run.queued_steps += (new == QUEUED) - (old == QUEUED)


def _set_activity(s: State, run: Run, *, is_served: bool) -> None:
    old = run.activity
    new = activity_of(run, run.running_steps, run.queued_steps)
    if old != new:
        s.edit(run)
        run.activity = new
        counts = _edit_counts(s, run)
        counts.queued += (new == QUEUED) - (old == QUEUED)
        counts.running += (new == RUNNING) - (old == RUNNING)
        counts.waiting += (new == WAITING) - (old == WAITING)
        if QUEUED in (old, new):
            run.queued_since = run.queued_since or max(1, s.meta.wall)
            key = queue_prefix(run.name) + run_key(run.queued_since) + run_key(run.no)
            s.write("keys", key, run_key(run.no) if new == QUEUED else None)
    if run.queued_since and new != QUEUED and (is_served or new != RUNNING):
        s.edit(run)
        run.queued_since = 0


def _count_in_minute(s: State, run: Run, *, has_started: bool) -> None:
    """Count the start of a run, its end, or both."""
    counts = _edit_counts(s, run)
    minute = s.meta.wall // MINUTE_MS
    if not counts.minutes or counts.minutes[-1].minute != minute:
        counts.minutes = (*recent_minutes(counts, s.meta.wall), MinuteCounts(minute, 0, 0, 0, 0))
    last = counts.minutes[-1]
    updated = MinuteCounts(
        minute,
        last.started + has_started,
        last.succeeded + (run.status == "succeeded"),
        last.failed + (run.status in BAD),
        last.cancelled + (run.status == "cancelled"),
    )
    counts.minutes = (*counts.minutes[:-1], updated)


def _count_in_release(s: State, run: Run) -> None:
    """Count the end of a run for the release that it has ended on. A hook counts as part of its run."""
    own = release_of(run.name, run.base)
    if own is None or run.caller or s.meta.rules < RELEASE_COUNT_RULES or (name := release_key(*own)) not in s.releases:
        return
    counts = s.release_counts.get(name)
    if counts is None:
        counts = ReleaseCounts(name=name)
        s.add(counts)
    s.edit(counts)
    counts.finished += 1
    counts.failed += run.status in BAD


def _edit_counts(s: State, run: Run) -> RunCounts:
    counts = s.run_counts.get(run.name)
    if counts is None:
        counts = RunCounts(name=run.name)
        s.add(counts)
    s.edit(counts)
    if run.activity:
        counts.app = app_of(run)
    return counts


def app_of(run: Run) -> str:
    """Return the name of a run's app without its namespace, or ""."""
    release = split_app_base(run.base)
    return "" if release is None else release.app


def drop_idle(s: State) -> None:
    """Delete the records that have nothing left to report, so that those of former flows do not accumulate."""
    for counts in list(s.run_counts.values()):
        if not counts.unfinished and not recent_minutes(counts, s.meta.wall):
            s.delete(counts)
