"""The flows that are deployed, scheduled or recently run, and detection of failures, broken triggers and late runs."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from contextlib import aclosing
from operator import attrgetter
from statistics import median
from typing import Final, Literal

from attrs import Factory, define, frozen

from graft.api.deployments import MAX_BACKFILL_BATCH, URGENT_SCHEDULES, AppView, DeploymentSummary, ScheduleView
from graft.api.protocol import RunReader
from graft.api.resources import QueueView
from graft.api.run_query import FAILING, RunQuery
from graft.api.runs import RunSummary
from graft.engine.driver.state.reason_formatting import plain_reason
from graft.errors import UnknownFlow
from graft.formatting import counted, duration
from graft.plan.apps import choose_release_hint, start_worker_hint
from graft.plan.named_queues import serve_queues_hint

GRACE_MS: Final = 60_000  # a shorter delay is never late
SLOW_FACTOR: Final = 2
MIN_SAMPLES: Final = 3
OLD_BACKLOG_MS: Final = 900_000  # as in the alert GraftBacklogOld

SCANNED_RUNS: Final = 1000  # the newest runs, in which the flows without a deployment are found
RECENT_RUNS: Final = 12  # per flow

MAX_COUNTED_FAILURES: Final = 100  # per flow
MAX_SKIPPED_FLOWS: Final = 100  # This bounds the size of a query.
FAILURE_PAGE_SIZE: Final = 300


@frozen
class LateItem:
    """A run, a queue or a schedule that is late.

    Attributes:
        kind: `slow` for a run that has taken over twice its flow's usual time, `overdue` for a scheduled time that no
            scheduler has handled, and `missed` for a latest scheduled time that started no run.
            `backlog` is a flow whose oldest queued run has waited over 15 minutes.
        name: The name of the flow.
        since: When it was expected to finish or to start.
    """

    kind: Literal["slow", "overdue", "missed", "backlog"]
    name: str
    since: int
    detail: str
    run_id: str | None = None
    schedule: str | None = None


async def flow_failures(reader: RunReader, name: str) -> list[RunSummary]:
    """Return up to `SCANNED_RUNS` failing runs of a flow (`graft.service.queries.failures`), latest first."""
    async with aclosing(reader.find(RunQuery(name=name, where=FAILING), SCANNED_RUNS)) as runs:
        return _latest_first([run async for run in runs])


async def failing_flows(reader: RunReader) -> list[list[RunSummary]]:
    """Return the failing runs or hooks of each flow that has any, latest first.

    A flow with more than `MAX_COUNTED_FAILURES` lists only some of them, but more than that number.
    """
    flows = defaultdict[str, list[RunSummary]](list)
    below = None
    while True:
        # Skipping the flows that have many failures keeps one outage from slowing the search for the others.
        full = [name for name, runs in flows.items() if len(runs) > MAX_COUNTED_FAILURES][:MAX_SKIPPED_FLOWS]
        others = [("compare", ("var", "name"), (("!=", ("const", name)),)) for name in full]
        query = RunQuery(hooks=True, where=("and", FAILING, *others) if others else FAILING)
        page = await reader.find_page(query, FAILURE_PAGE_SIZE, below)
        for run in page.runs:
            flows[run.name].append(run)
        below = page.below
        if below is None:
            return [_latest_first(runs) for runs in flows.values()]


@frozen
class BrokenTrigger:
    """A trigger that cannot start runs, or whose latest event since the flow was deployed failed or was rejected.

    Attributes:
        name: The name of the flow.
        kind: `webhook`, `file` or `flow`.
        at: The time of that event, if one is the cause.
    """

    name: str
    trigger: str
    kind: str
    detail: str
    at: int | None = None


async def broken_triggers(reader: RunReader) -> list[BrokenTrigger]:
    """List the broken triggers of all deployed flows. Only the member that rejected a delivery knows about it."""
    broken = []
    for flow in await reader.deployments():
        if not flow.trigger_count:
            continue
        try:
            triggers = (await reader.deployment(flow.name)).triggers
        except UnknownFlow:  # It has just been removed.
            continue
        for trigger in triggers:
            events = [event for event in (*trigger.deliveries, *trigger.firings) if event.at >= flow.activated_at]
            latest = max(events, key=attrgetter("at"), default=None)
            if trigger.problem:
                broken.append(BrokenTrigger(flow.name, trigger.name, trigger.kind, plain_reason(trigger.problem)))
            elif latest is not None and latest.outcome in ("failed", "rejected"):
                detail = f"{latest.outcome}: {latest.reason}"
                broken.append(BrokenTrigger(flow.name, trigger.name, trigger.kind, detail, latest.at))
    return broken


def describe_missing_workers(app: AppView) -> str:
    """Return how many steps of an app wait for a worker and what to start, or "" if none does."""
    if app.waiting_release:
        return f"the runs of {app.name} wait: {choose_release_hint(app.name, app.current, app.waiting_release)}"
    steps = sum(release.steps_without_worker for release in app.releases)
    queues = sorted({queue for release in app.releases for queue in release.queues_without_worker})
    has_workers = any(release.max_steps for release in app.releases)
    hint = serve_queues_hint(app.name, queues) if queues and has_workers else start_worker_hint(app.name)
    return f"{app.name} has {counted(steps, 'step')} without a worker: {hint}" if steps else ""


def slow_runs(live: Iterable[RunSummary], recent: Iterable[RunSummary], now: int) -> Iterator[LateItem]:
    """Yield the running runs that are much slower than the median of their flow's recent successes."""
    durations = defaultdict[str, list[int]](list)
    for run in recent:
        if run.status == "succeeded":
            durations[run.name].append(run.took_ms(now))
    usual_ms = {name: max(1, int(median(times))) for name, times in durations.items() if len(times) >= MIN_SAMPLES}
    for run in live:
        usual, took = usual_ms.get(run.name), run.took_ms(now)
        if usual and run.label == "running" and took > max(SLOW_FACTOR * usual, usual + GRACE_MS):
            detail = f"has run {took / usual:.1f} times as long as usual"
            yield LateItem("slow", run.name, now - took + usual, detail, run_id=run.run_id)


def old_backlogs(queues: Iterable[QueueView], now: int) -> Iterator[LateItem]:
    for queue in queues:
        if (age := queue.age_ms(now)) > OLD_BACKLOG_MS:
            detail = f"{counted(queue.queued, 'run')} queued, for up to {duration(age)}"
            yield LateItem("backlog", queue.flow, now - age, detail)


def late_schedules(schedules: Iterable[ScheduleView], now: int) -> Iterator[LateItem]:
    for schedule in schedules:
        if schedule.paused:
            continue
        if schedule.due_at is not None and now > schedule.due_at + schedule.jitter_ms + GRACE_MS:
            detail = "not started: no scheduler is running, or the schedule's queue is full"
            yield LateItem("overdue", schedule.flow, schedule.due_at, detail, schedule=schedule.name)
        elif schedule.past and not (latest := schedule.past[-1]).run_id:
            yield LateItem("missed", schedule.flow, latest.at, plain_reason(latest.why), schedule=schedule.name)


@define
class KnownFlow:
    """A flow with its `latest_runs`. `last_run` is the newest run, which may be the backfill of an earlier time."""

    name: str
    deployment: DeploymentSummary | None = None
    schedules: list[ScheduleView] = Factory(list)
    runs: list[RunSummary] = Factory(list)
    last_run: RunSummary | None = None

    @property
    def next_at(self) -> int | None:
        return min((schedule.next_at for schedule in self.schedules if schedule.next_at), default=None)


async def known_flows(reader: RunReader, after: str, limit: int) -> list[KnownFlow]:
    """List up to `limit` flows whose names sort after `after`."""
    flows, runs = await _registered_flows(reader), await reader.list(SCANNED_RUNS)
    for run in runs:
        flows.setdefault(run.name, KnownFlow(run.name)).runs.append(run)
    page = [flows[name] for name in sorted(flows) if name > after][:limit]
    for flow in page:
        flow.last_run = next(iter(flow.runs or await _newest_runs(reader, flow.name, 1)), None)
        is_complete = len(runs) < SCANNED_RUNS or _includes_latest(flow.runs, RECENT_RUNS)
        flow.runs = (
            _latest_first(flow.runs)[:RECENT_RUNS] if is_complete else await latest_runs(reader, flow.name, RECENT_RUNS)
        )
    return page


async def known_flow(reader: RunReader, name: str) -> KnownFlow:
    """Return a flow, or raise UnknownFlow."""
    flow = (await _registered_flows(reader)).get(name, KnownFlow(name))
    flow.runs = await latest_runs(reader, name, RECENT_RUNS)
    flow.last_run = next(iter(await _newest_runs(reader, name, 1)), None)
    if not (flow.deployment or flow.schedules or flow.runs):
        raise UnknownFlow(f"there is no flow {name[:80]}")
    return flow


async def _registered_flows(reader: RunReader) -> dict[str, KnownFlow]:
    flows = {deployment.name: KnownFlow(deployment.name, deployment) for deployment in await reader.deployments()}
    for schedule in await reader.schedules("", URGENT_SCHEDULES):
        flows.setdefault(schedule.flow, KnownFlow(schedule.flow)).schedules.append(schedule)
    return flows


async def latest_runs(reader: RunReader, name: str, limit: int) -> list[RunSummary]:
    """Return the runs of a flow with the latest nominal times, latest first."""
    for count in (limit + 1, limit + MAX_BACKFILL_BATCH):
        runs = await _newest_runs(reader, name, count)
        if len(runs) < count or _includes_latest(runs, limit):
            break
    return _latest_first(runs)[:limit]


def _includes_latest(newest: Sequence[RunSummary], limit: int) -> bool:
    """Return whether no older run can be among the latest `limit`. A nominal time is never after its run's start."""
    return sum(run.nominal_time >= newest[-1].started_at for run in newest) >= limit


def _latest_first(runs: Iterable[RunSummary]) -> list[RunSummary]:
    return sorted(runs, key=attrgetter("nominal_time"), reverse=True)


async def _newest_runs(reader: RunReader, name: str, limit: int) -> list[RunSummary]:
    async with aclosing(reader.find(RunQuery(name=name), limit)) as runs:
        return [run async for run in runs]
