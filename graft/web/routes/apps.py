"""Routes for apps, their releases and their workers."""

from __future__ import annotations

from collections import defaultdict
from typing import Final

from attrs import frozen

from graft.api.deployments import AppView, WorkerView
from graft.api.protocol import RunReader
from graft.api.run_query import RunQuery
from graft.api.runs import AWAITS_WORKER
from graft.web.records import Cursor, Limit, paginate
from graft.web.routing import Route

MAX_STRANDED_WORK: Final = 50


@frozen
class AppList:
    """A page of apps, sorted by name."""

    items: list[AppView]
    next_cursor: str | None


@frozen
class WorkerList:
    """The workers that are connected to the members that responded."""

    items: list[WorkerView]


@frozen
class StrandedWork:
    """A step at which runs of a flow wait for a worker. As in the inbox, a run is listed at its first such step.

    Attributes:
        step: Its path, or "" if no process owns the data directory, so that the whole run waits.
        runs: The number of runs.
        run_id: The run that has waited longest. `since` is when its wait started.
    """

    flow: str
    step: str
    release: str
    runs: int
    run_id: str
    since: int


@frozen
class StrandedWorkList:
    """The 50 entries that have waited longest, out of `total`."""

    items: list[StrandedWork]
    total: int


async def list_apps(reader: RunReader, limit: Limit = 200, cursor: Cursor = "") -> AppList:
    """List the apps with their releases, and the unfinished and parked runs of each release."""
    return AppList(*paginate(await reader.apps(), lambda app: (app.name,), limit, cursor))


async def list_workers(reader: RunReader) -> WorkerList:
    """List the connected workers of all apps."""
    return WorkerList(list(await reader.workers()))


async def list_stranded_work(reader: RunReader, name: str) -> StrandedWorkList:
    """List the work of an app that waits for a worker to connect, oldest first. An unknown app has none."""
    app = next((app for app in await reader.apps() if app.name == name), None)
    if app is None or not any(release.live_runs and not release.max_steps for release in app.releases):
        return StrandedWorkList([], 0)

    items = {item.run_id: item for item in await reader.inbox() if item.kind == "no_worker"}
    if not items and app.current and app.vacant_since is None:
        return StrandedWorkList([], 0)  # This is the usual case, and it saves reading every unfinished run.

    waits = defaultdict[tuple[str, str, str], list[tuple[int, str]]](list)
    async for run in reader.find(RunQuery(hooks=True, live=True)):
        if run.app != name:
            continue
        if (item := items.get(run.run_id)) is not None:
            waits[run.name, item.path, run.release].append((item.since, run.run_id))
        elif run.waiting == AWAITS_WORKER:
            waits[run.name, "", run.release].append((max(run.started_at, app.vacant_since or 0), run.run_id))

    work = []
    for (flow, step, release), runs in waits.items():
        since, run_id = min(runs)
        work.append(StrandedWork(flow, step, release, len(runs), run_id, since))
    work.sort(key=lambda entry: (entry.since, entry.run_id))
    return StrandedWorkList(work[:MAX_STRANDED_WORK], len(work))


ROUTES = (
    Route("GET", "/apps", list_apps, "Workflows/Apps"),
    Route("GET", "/apps/{name}/stranded-work", list_stranded_work, "Workflows/Inbox"),
    Route("GET", "/workers", list_workers, "Workflows/Workers"),
)
