"""The route that summarizes what needs attention."""

from __future__ import annotations

from collections import Counter
from typing import Final

from attrs import frozen

from graft.api.deployments import ScheduleView
from graft.api.protocol import RunReader
from graft.api.run_query import RunQuery
from graft.api.runs import InboxItem
from graft.app.analysis.health import SCANNED_RUNS, LateItem, failing_flows, late_schedules, slow_runs
from graft.platform.wall_clock import now_ms
from graft.web.records import RunRow, run_row
from graft.web.routing import Route

MAX_ROWS: Final = 20


@frozen
class FailingFlow:
    """A flow with failed runs that no success has cleared. `failures` counts them, and `run` is the latest.

    A success clears the failures that started before it, except those of later scheduled times.
    """

    name: str
    failures: int
    run: RunRow


@frozen
class Overview:
    """What needs attention. Each list has at most 20 entries, and its count covers all of them.

    Attributes:
        failing: Based on the latest 1000 runs.
        running: The unfinished runs that are not blocked on a user, with queued ones last.
        upcoming: The schedules that are due next.
        statuses: The number of runs by status, among the latest 1000.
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


async def get_overview(reader: RunReader) -> Overview:
    """Summarize what is failing, running, late or waiting for a user."""
    recent = (await reader.find_page(RunQuery(), SCANNED_RUNS)).runs
    live = [run async for run in reader.find(RunQuery(live=True))]
    waiting = [item for item in await reader.inbox() if item.kind != "signal" or item.lost_signal]
    schedules, now = await reader.schedules(), now_ms()
    failures = await failing_flows(reader, recent, schedules)
    failing = [FailingFlow(runs[0].name, len(runs), run_row(runs[0])) for runs in failures]
    waiting_runs = {item.run_id for item in waiting}
    running = [run for run in live if run.waiting is None or run.run_id not in waiting_runs]
    running.sort(key=lambda run: run.status == "queued")
    late = sorted([*slow_runs(live, recent, now), *late_schedules(schedules, now)], key=lambda item: item.since)
    upcoming = sorted((view for view in schedules if view.next_at), key=lambda view: view.next_at or 0)
    return Overview(
        failing=failing[:MAX_ROWS],
        failing_count=len(failing),
        running=[run_row(run) for run in running[:MAX_ROWS]],
        running_count=len(running),
        late=late[:MAX_ROWS],
        late_count=len(late),
        waiting=waiting[:MAX_ROWS],
        waiting_count=len(waiting),
        upcoming=upcoming[:MAX_ROWS],
        recent=[run_row(run) for run in recent[:MAX_ROWS]],
        statuses=dict(Counter(run.condition for run in recent)),
    )


ROUTES = (Route("GET", "/overview", get_overview, "Workflows/List"),)
