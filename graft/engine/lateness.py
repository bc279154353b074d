"""The `late` hook, which reports the deadlines that have passed (`graft.engine.deadlines`).

A passed deadline joins its flow's `LateReport`. The hook starts with that report as soon as it has been quiet for its
own `after`, so a backlog causes one alert per period instead of one per run, and nothing is dropped.

The hook belongs to the first late run of its report, whose environment it needs if that is a local run. If there is no
such run, as for a missed time, the hook is its own `Run.caller`.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from typing import Final

from graft.engine import deadlines, hooks
from graft.engine.backlog import moves, rows
from graft.engine.deadlines import Deadline
from graft.engine.records import NONE, LateReport, Run, encode_record, id_key, run_key
from graft.engine.registries import trigger_slots
from graft.engine.state import Section, State
from graft.namespaces import unqualified
from graft.plan.hooks import LATE_EVENT
from graft.statuses import FINAL

MAX_NAMED: Final = 5  # subjects of one report


def sections(s: State) -> Iterator[Section]:
    """Yield the sections that collect a batch of passed deadlines, and start the hooks that may fire."""
    if _has_passed_deadlines(s):
        yield 0, partial(_collect, s)
    # After downtime there may be many batches, which belong in one report.
    for _, report in [] if _has_passed_deadlines(s) else sorted(s.late_reports.items()):
        if report.quiet_until <= s.meta.wall:
            yield 0, partial(_fire, s, report)


def _has_passed_deadlines(s: State) -> bool:
    return 0 < s.meta.next_deadline <= s.meta.wall


def _collect(s: State) -> None:
    for deadline in deadlines.take_due(s):
        if deadline.run:
            _check_run(s, deadline)
        elif deadline.value:
            _check_value(s, deadline)
        else:
            _check_scheduled_time(s, deadline)


def _check_run(s: State, deadline: Deadline) -> None:
    run = s.read_run(deadline.run)
    if run is None or not deadlines.delay_of(s, run.plan):  # It then stays out of the inbox too.
        return
    if run.status not in FINAL:
        s.write("keys", rows.LATE_RUNS + run_key(run.no), b"")
    _add(s, run.name, run.plan, run.base, deadline._replace(reason=describe_run(run)))


def describe_run(run: Run) -> str:
    if run.status in FINAL:
        return "finished late"
    return f"still {'paused' if run.paused else run.status}"


def _check_scheduled_time(s: State, deadline: Deadline) -> None:
    schedule = s.schedules.get(deadline.schedule)
    if schedule is None or s.shelf.row(id_key(deadline.subject)) is not None:  # A user has started the run since.
        return
    plan, base = schedule.target(s.deployments.get(schedule.flow))
    _add(s, schedule.flow, plan, base, deadline)


def _check_value(s: State, deadline: Deadline) -> None:
    value = trigger_slots.load(s, deadline.value)
    value.late_at = 0  # Its next firing gets a new deadline.
    trigger_slots.save(s, value)
    if (trigger := trigger_slots.trigger_of(s, value)) is not None:
        version = s.deployments[trigger.flow].current
        reason = "its trigger has yet to fire" if value.completion else "its trigger has failed to start a run"
        if value.missing:
            reason = f"waiting for {', '.join(value.missing)}"
        _add(s, trigger.flow, version.plan, version.base, deadline._replace(reason=reason))


def _add(s: State, flow: str, plan: str, base: str, deadline: Deadline) -> None:
    if not deadlines.delay_of(s, plan):  # A later version has removed the hook.
        return
    if flow not in s.late_reports:
        s.add(LateReport(flow))
    report = s.late_reports[flow]
    s.edit(report)
    if not report.count or (deadline.run and not report.run):
        report.plan = plan
        report.base = base
        report.run = deadline.run
        report.schedule = deadline.schedule
    report.count += 1
    if len(report.first) < MAX_NAMED:
        report.first += ((deadline.subject if deadline.value else unqualified(deadline.subject), deadline.reason),)


def _fire(s: State, report: LateReport) -> None:
    """Start the hook with what a report has collected, and begin the next period. An empty report ends instead."""
    if not report.count:
        s.delete(report)
        return
    caller = _load_caller(s, report)
    graph = s.pinned_plan(report.plan).hooks[LATE_EVENT]
    payload = {"late": {"count": report.count, "first": report.first}}
    hook = hooks.start(s, graph, caller, report.base, payload)
    hook.schedule = report.schedule
    s.edit(report)
    report.quiet_until = s.meta.wall + deadlines.delay_of(s, report.plan)
    report.count = 0
    report.first = ()
    s.set_wake(report.quiet_until, 0, 0, NONE)


def _load_caller(s: State, report: LateReport) -> Run | None:
    """Bring the run of a report into memory, unless there is none, or it was removed or upgraded since."""
    run = s.read_run(report.run) if report.run else None
    if run is None or run.plan != report.plan:
        return None
    moves.wake(s, run.no)
    s.load([("runs", encode_record(run))])  # This does nothing unless the run has finished and was evicted.
    return s.runs[run.no]
