"""Routes for apps, their releases and their workers."""

from __future__ import annotations

from collections import Counter, defaultdict
from typing import Annotated, Final

from attrs import frozen
from msgspec import Meta

from graft.api.deployments import AppView, WorkerView
from graft.api.live_runs import find_live, live_among
from graft.api.protocol import RunReader, Service
from graft.api.run_query import comparison
from graft.api.runs import AWAITS_WORKER
from graft.use_cases.explanations.health import describe_missing_workers
from graft.web.records import Cursor, Limit, ReasonRequest, paginate
from graft.web.routing import Route

MAX_STRANDED_WORK: Final = 50
MAX_SAMPLED_RUNS: Final = 200  # in addition to those in the inbox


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
        runs: The number of runs. A backlog is counted at the step of its flow where most of the sampled runs wait.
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
    """The 50 entries that have waited longest, out of `total`. `problem` has the remedy, as in `graft status`."""

    items: list[StrandedWork]
    total: int
    problem: str = ""


@frozen
class RampRequest:
    """The share of an app's new runs that a release is to get."""

    percent: Annotated[int, Meta(ge=0, le=100)]


async def choose_release(service: Service, name: str, release: str, body: ReasonRequest) -> None:
    """Make a release current. A rollback withdraws the current one, and any choice but the candidate withdraws that."""
    await service.choose_release(name, release, body.reason)


async def ramp_release(service: Service, name: str, release: str, body: RampRequest) -> None:
    """Make a release the candidate, with a share of the new runs."""
    await service.ramp_release(name, release, body.percent)


async def list_apps(reader: RunReader, limit: Limit = 200, cursor: Cursor = "") -> AppList:
    """List the apps with their releases, and the unfinished and parked runs of each release."""
    return AppList(*paginate(await reader.apps(), lambda app: (app.name,), limit, cursor))


async def list_workers(reader: RunReader) -> WorkerList:
    """List the connected workers of all apps."""
    return WorkerList(list(await reader.workers()))


async def list_stranded_work(reader: RunReader, name: str) -> StrandedWorkList:
    """List the work of an app that waits for a worker to connect, oldest first. An unknown app has none."""
    app = next((app for app in await reader.apps() if app.name == name), None)
    if app is None:
        return StrandedWorkList([], 0)
    problem = describe_missing_workers(app)
    if not problem and app.current and app.vacant_since is None:
        return StrandedWorkList([], 0)  # This is the usual case.

    items = {item.run_id: item for item in await reader.inbox() if item.kind == "no_worker"}
    waits = defaultdict[tuple[str, str, str], list[tuple[int, str]]](list)
    sampled = [
        *await live_among(reader, items),
        *await find_live(reader, comparison("app", "==", name), MAX_SAMPLED_RUNS),
    ]
    for run in {run.run_id: run for run in sampled}.values():
        if run.app != name:
            continue
        if (item := items.get(run.run_id)) is not None:
            waits[run.name, item.path, run.release].append((item.since, run.run_id))
        elif run.waiting == AWAITS_WORKER:
            waits[run.name, "", run.release].append((max(run.started_at, app.vacant_since or 0), run.run_id))

    is_complete = sum(release.live_runs for release in app.releases) <= MAX_SAMPLED_RUNS
    queues = () if is_complete else await reader.queues()
    unsampled = Counter({queue.flow: queue.unserved for queue in queues})
    for (flow, _, _), runs in waits.items():
        unsampled[flow] -= len(runs)
    work = []
    for (flow, step, release), runs in sorted(waits.items(), key=lambda pair: -len(pair[1])):
        since, run_id = min(runs)
        work.append(StrandedWork(flow, step, release, len(runs) + max(0, unsampled.pop(flow, 0)), run_id, since))
    work.sort(key=lambda entry: (entry.since, entry.run_id))
    return StrandedWorkList(work[:MAX_STRANDED_WORK], len(work), problem)


ROUTES = (
    Route("GET", "/apps", list_apps, "Workflows/Apps"),
    Route("GET", "/apps/{name}/stranded-work", list_stranded_work, "Workflows/Inbox"),
    Route("POST", "/apps/{name}/releases/{release}/choose", choose_release, "Workflows/ChooseRelease"),
    Route("POST", "/apps/{name}/releases/{release}/ramp", ramp_release, "Workflows/RampRelease"),
    Route("GET", "/workers", list_workers, "Workflows/Workers"),
)
