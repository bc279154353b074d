"""The route that summarizes what needs attention."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Sequence
from typing import Annotated, Final

from attrs import frozen
from msgspec import Meta

from graft.api.deployments import URGENT_SCHEDULES, ScheduleView
from graft.api.protocol import RunReader
from graft.api.resources import QueueView
from graft.api.run_query import IS_ACTIVE, IS_PARKED, RunQuery, comparison
from graft.api.runs import InboxItem, RunSummary
from graft.plan.hooks import flow_of
from graft.platform.wall_clock import now_ms
from graft.statuses import INTERRUPTED
from graft.use_cases.explanations.health import (
    GRACE_MS,
    MAX_COUNTED_FAILURES,
    SCANNED_RUNS,
    BrokenTrigger,
    LateItem,
    broken_triggers,
    failing_flows,
    late_schedules,
    old_backlogs,
    slow_runs,
)
from graft.web.records import RunRow, run_row
from graft.web.routing import Route

MAX_ROWS: Final = 20
MAX_LIVE_RUNS: Final = 100  # With more, the counts come from the member.
MAX_RUNS_PER_FLOW: Final = 5
LISTED_SEPARATELY: Final = ("no_worker", "trigger", "invalid_schedule")  # kinds of inbox items


@frozen
class FailingFlow:
    """A flow with failed runs that are not dismissed, handled by their starter or superseded by their schedule.

    Attributes:
        failures: Their number, up to 100. `has_more` is true if there are more.
        run: The latest. `runs` has the latest five.
        last_ended_at: When the last of the counted ones failed.
    """

    name: str
    failures: int
    run: RunRow
    runs: list[RunRow]
    has_more: bool
    last_ended_at: int


@frozen
class UnservedApp:
    """An app with `runs` that wait for a worker. `since` and `detail` describe the longest wait."""

    app: str
    runs: int
    since: int
    detail: str


@frozen
class Overview:
    """What needs attention. Each list has at most 20 entries, and its count covers all of them.

    Attributes:
        failing: The flows and hooks with failing runs, however old. `GET /runs?where=failing&hooks=true` lists those.
        waiting: The items of the inbox, which has at most 1000.
        parked: The runs that their code cannot continue.
        interrupted: The runs whose process has exited, so that they need a resume.
        needs_input: The part of `waiting` that no other list covers.
        is_clear: True if nothing is failing, parked, broken, waiting, interrupted or late.
        running: The runs that have a running step, unless they are paused.
        upcoming: The schedules that are due next.
        statuses: The number of runs by status, among the latest 1000. It is empty with `statuses=false`.
    """

    failing: list[FailingFlow]
    failing_count: int
    running: list[RunRow]
    running_count: int
    late: list[LateItem]
    late_count: int
    waiting: list[InboxItem]
    waiting_count: int
    upcoming: list[ScheduleView]
    recent: list[RunRow]
    statuses: dict[str, int]
    parked: list[RunRow]
    parked_count: int
    broken_triggers: list[BrokenTrigger]
    broken_triggers_count: int
    no_worker: list[UnservedApp]
    no_worker_count: int
    needs_input: list[InboxItem]
    needs_input_count: int
    interrupted: list[RunRow]
    interrupted_count: int
    invalid_schedules: list[InboxItem]
    is_clear: bool


def _failing_flow(runs: Sequence[RunSummary]) -> FailingFlow:
    rows = [run_row(run) for run in runs[:MAX_RUNS_PER_FLOW]]
    return FailingFlow(
        name=runs[0].name,
        failures=min(len(runs), MAX_COUNTED_FAILURES),
        run=rows[0],
        runs=rows,
        has_more=len(runs) > MAX_COUNTED_FAILURES,
        last_ended_at=max(run.ended_at or 0 for run in runs),
    )


def _unserved_apps(
    waiting: Sequence[InboxItem], live: Sequence[RunSummary], queues: Sequence[QueueView]
) -> list[UnservedApp]:
    app_of_run = {run.run_id: run.app for run in live}
    app_of_flow = {queue.flow: queue.app for queue in queues}
    by_app = defaultdict[str, list[InboxItem]](list)
    for item in sorted(waiting, key=lambda item: item.since):
        if item.kind == "no_worker" and (app := app_of_run.get(item.run_id) or app_of_flow.get(item.name)):
            by_app[app].append(item)
    is_sample = sum(queue.unfinished for queue in queues) > len(live)
    apps = []
    for app, items in by_app.items():
        counted = sum(queue.unserved for queue in queues if is_sample and queue.app == app)
        apps.append(UnservedApp(app, counted or len({item.run_id for item in items}), items[0].since, items[0].ask))
    return apps


async def _live_runs(reader: RunReader, queues: Sequence[QueueView]) -> list[RunSummary]:
    """Return the unfinished runs or, of a backlog, the newest ones and those that it must not hide."""
    if sum(queue.unfinished for queue in queues) <= MAX_LIVE_RUNS:
        return [run async for run in reader.find(RunQuery(live=True))]
    runs: dict[str, RunSummary] = {}
    selections = (
        (IS_ACTIVE, SCANNED_RUNS),
        (IS_PARKED, MAX_ROWS),
        (comparison("paused", "==", INTERRUPTED), MAX_ROWS),
        (None, MAX_LIVE_RUNS),
    )
    for where, limit in selections:
        runs |= {run.run_id: run async for run in reader.find(RunQuery(where=where, live=True), limit)}
    return list(runs.values())


async def get_overview(
    reader: RunReader,
    statuses: Annotated[bool, Meta(description="Count the latest runs by status, which is slower.")] = True,
) -> Overview:
    """Summarize what is failing, parked, broken, running, late or waiting for a user."""
    all_queues = await reader.queues()
    live = await _live_runs(reader, all_queues)
    queues = [queue for queue in all_queues if flow_of(queue.flow) == queue.flow]  # Hooks are not listed.
    waiting = [item for item in await reader.inbox() if item.kind != "signal" or item.lost_signal]
    schedules, now = await reader.schedules("", URGENT_SCHEDULES), now_ms()
    # The latest runs also provide the usual durations.
    may_be_slow = any(run.label == "running" and run.took_ms(now) > GRACE_MS for run in live)
    recent = (await reader.find_page(RunQuery(), SCANNED_RUNS if statuses or may_be_slow else MAX_ROWS)).runs
    failures = await failing_flows(reader)
    broken = await broken_triggers(reader)
    unserved = _unserved_apps(waiting, live, queues)
    parked = [run for run in live if run.is_parked]
    needs_input = [item for item in waiting if item.kind not in LISTED_SEPARATELY and not item.parks_run]
    running = (await reader.find_page(RunQuery(where=IS_ACTIVE, live=True), MAX_ROWS)).runs
    late = sorted(
        [*slow_runs(live, recent, now), *late_schedules(schedules, now), *old_backlogs(queues, now)],
        key=lambda item: item.since,
    )
    upcoming = sorted((view for view in schedules if view.next_at), key=lambda view: view.next_at or 0)
    interrupted = [run for run in live if run.is_interrupted]
    return Overview(
        failing=[_failing_flow(runs) for runs in failures[:MAX_ROWS]],
        failing_count=len(failures),
        running=[run_row(run) for run in running if not run.is_interrupted],
        running_count=sum(queue.running for queue in queues),
        late=late[:MAX_ROWS],
        late_count=len(late),
        waiting=waiting[:MAX_ROWS],
        waiting_count=len(waiting),
        upcoming=upcoming[:MAX_ROWS],
        recent=[run_row(run) for run in recent[:MAX_ROWS]],
        statuses=dict(Counter(run.condition for run in recent)) if statuses else {},
        parked=[run_row(run) for run in parked[:MAX_ROWS]],
        parked_count=max(len(parked), sum(queue.parked for queue in queues)),
        broken_triggers=broken[:MAX_ROWS],
        broken_triggers_count=len(broken),
        no_worker=unserved[:MAX_ROWS],
        no_worker_count=len(unserved),
        needs_input=needs_input[:MAX_ROWS],
        needs_input_count=len(needs_input),
        interrupted=[run_row(run) for run in interrupted[:MAX_ROWS]],
        interrupted_count=len(interrupted),
        invalid_schedules=[item for item in waiting if item.kind == "invalid_schedule"][:MAX_ROWS],
        is_clear=not any((failures, parked, broken, waiting, interrupted, late)),
    )


ROUTES = (Route("GET", "/overview", get_overview, "Workflows/List"),)
