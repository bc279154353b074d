"""Metrics by flow and by app.

Only the leader counts events, and only those of its own term, so a sum over members includes none twice. Gauges are
reported by every member, so alerts on them survive a failover. These metrics have their own registry, because the
member's is also shown by `graft status`, to users of any namespace.
"""

from __future__ import annotations

from collections import defaultdict
from typing import Final

from attrs import Factory, define

from graft.api.inspection import KINDS
from graft.calendars import next_start
from graft.engine.census import Group, Topic
from graft.engine.driver.host import Host
from graft.engine.driver.observer import MemberObserver
from graft.engine.driver.scheduler import pending_times
from graft.engine.effects import Happened, HistoryEvent
from graft.engine.records import NONE, Run
from graft.engine.steps import GENERATION_BITS
from graft.interfaces import Counter, Gauge, Histogram
from graft.member.server.monitoring.spans import ENDS_ATTEMPT, async_node, error_type, starts_attempt
from graft.namespaces import namespace_of, qualify, unqualified
from graft.observability.instruments import Labels, Measurements, Registry
from graft.plan.calls import is_function
from graft.plan.named_queues import serves
from graft.service.queries.apps import app_views
from graft.service.queries.missing_workers import no_worker_reason, unserved_lines
from graft.service.queries.named_queues import named_queue_views
from graft.service.queries.queues import queue_views
from graft.statuses import BAD, FINAL

OTHER: Final = "(other)"  # replaces the label values beyond a limit
MAX_ERROR_TYPES: Final = 20  # per flow
MAX_ERROR_TYPE_CHARS: Final = 100
MAX_STALE_RUNS: Final = 100
MAX_RELEASES: Final = 4  # per app

FLOW: Final = ("flow_namespace", "flow")  # Kubernetes scrapers attach their own `namespace`
BOUNDS: Final = (0.01, 0.1, 0.5, 1, 5, 15, 60, 300, 900, 3600, 14400, 86400)
RUN_OUTCOMES: Final = sorted(FINAL - {"skipped"})

RUNS: Final = Counter("graft_runs_finished_total", "Finished runs.", (*FLOW, "status"))
RUN_SECONDS: Final = Histogram("graft_run_duration_seconds", "Time from a run's first start to its end.", BOUNDS, FLOW)
COST: Final = Counter("graft_run_cost_total", "Cost of finished attempts, in the currency of `hourly_cost`.", FLOW)
LAST_RUN: Final = Gauge(
    "graft_run_last_finished_timestamp_seconds", "End of the latest run, in Unix seconds.", (*FLOW, "status")
)
STEPS: Final = Counter(
    "graft_steps_finished_total", "Finished steps. Maps and groups count as their children.", (*FLOW, "status")
)
ERRORS: Final = Counter("graft_step_errors_total", "Step errors, including retried ones.", (*FLOW, "type"))
ATTEMPT_SECONDS: Final = Histogram("graft_step_duration_seconds", "Duration of a step's attempt.", BOUNDS, FLOW)
QUEUE_SECONDS: Final = Histogram(
    "graft_step_queue_wait_seconds", "Time that an attempt waited for a slot, pool or concurrency key.", BOUNDS, FLOW
)
ANOMALIES: Final = Counter("graft_anomalies_total", "Anomalies detected in runs.", (*FLOW, "kind"))
BLOCKED: Final = Gauge(
    "graft_steps_blocked",
    "Steps that are `parked`, `uncertain` or `unplaceable`, or have `no_worker`.",
    (*FLOW, "reason"),
)
PARKED_RUNS: Final = Gauge("graft_runs_parked", "Runs that their code cannot replay or continue.", FLOW)
QUEUED_RUNS: Final = Gauge("graft_runs_queued", "Runs that only lack a slot, pool, concurrency key or worker.", FLOW)
QUEUE_AGE: Final = Gauge("graft_queue_age_seconds", "How long the oldest queued run has waited, or 0.", FLOW)
RECENT_RUNS: Final = Gauge(
    "graft_runs_recent", "Runs that `started`, `finished` or `failed` in the last 60 minutes.", (*FLOW, "event")
)
LATE_SECONDS: Final = Gauge("graft_schedule_late_seconds", "How long a scheduled run is overdue or queued.", FLOW)
SKIPPED: Final = Gauge("graft_schedules_skipped", "Active schedules whose latest time started no run.", FLOW)

APP: Final = ("flow_namespace", "app")
APP_INFO: Final = Gauge("graft_app_info", "The current release of an app; always 1.", (*APP, "release"))
APP_RELEASES: Final = Gauge("graft_app_releases", "Releases that are current, or have workers or unfinished runs.", APP)
APP_WORKERS: Final = Gauge("graft_app_workers", "Workers connected to this member.", APP)
APP_SLOTS: Final = Gauge("graft_app_slots", "Steps that an app's workers in the cluster can run at once.", APP)
APP_RUNNING: Final = Gauge("graft_app_steps_running", "Steps running on an app's workers in the cluster.", APP)
APP_RUNS: Final = Gauge(
    "graft_app_runs_live", "Unfinished runs on the `current` release, or on `another` one.", (*APP, "on_release")
)
APP_UNCHOSEN: Final = Gauge(
    "graft_app_no_release", "1 if only a candidate or a withdrawn release has workers, or else 0.", APP
)

RELEASE: Final = (*APP, "release")
RELEASE_PERCENT: Final = Gauge("graft_release_percent", "A release's share of its app's new runs.", RELEASE)
RELEASE_RUNS: Final = Gauge(
    "graft_release_runs",
    "A release's `live` and `parked` runs, and the totals that have `finished` and `failed` on it.",
    (*RELEASE, "state"),
)

QUEUE: Final = (*APP, "queue")
NAMED_LENGTH: Final = Gauge("graft_named_queue_length", "Steps that wait in a named queue.", QUEUE)
NAMED_AGE: Final = Gauge("graft_named_queue_age_seconds", "How long its oldest step has waited, or 0.", QUEUE)
NAMED_RUNNING: Final = Gauge("graft_named_queue_running", "Its steps that are running in the cluster.", QUEUE)
NAMED_WORKERS: Final = Gauge("graft_named_queue_workers", "Workers connected to this member that serve it.", QUEUE)
NAMED_PAUSED: Final = Gauge("graft_named_queue_paused", "1 if it is paused, or else 0.", QUEUE)


@define
class _LiveRun:
    """The times (Unix ms) at which a run's steps were queued and started, by scope and ordinal."""

    flow: Labels
    queued: dict[tuple[int, int], int] = Factory(dict)
    started: dict[tuple[int, int], int] = Factory(dict)


class FlowMetrics(MemberObserver):
    """An observer that records run and step metrics. The first `max_flows` flows and apps get their own labels."""

    def __init__(self, host: Host, registry: Registry, max_flows: int) -> None:
        self._host, self._registry, self._max_flows = host, registry, max_flows
        self._flows: dict[str, Labels] = {}
        self._error_types: dict[Labels, set[str]] = defaultdict(set)
        self._live: dict[int, _LiveRun] = {}

    def _labels(self, flow: str) -> Labels:
        if flow not in self._flows and len(self._flows) < self._max_flows:
            labels = self._flows[flow] = (namespace_of(flow), unqualified(flow))
            for status in RUN_OUTCOMES:  # `increase()` misses the first event of a series that does not start at zero
                self._registry.add(RUNS, 0, *labels, status)
            for kind in KINDS:
                self._registry.add(ANOMALIES, 0, *labels, kind)
        return self._flows.get(flow, (OTHER, OTHER))

    def _run(self, number: int) -> Run | None:
        return self._host.engine.state.runs.get(number) or self._host.view.run(number)

    # Events

    def run_finished(self, number: int) -> None:
        if (run := self._run(number)) is not None and run.status in FINAL:
            self._registry.set(LAST_RUN, run.ended_wall / 1000, *self._labels(run.name), run.status)

    def count_anomaly(self, flow: str, kind: str) -> None:
        self._registry.add(ANOMALIES, 1, *self._labels(flow), kind)

    def state_replaced(self) -> None:
        self._live.clear()

    def run_changed(self, batch: Happened) -> None:
        if not self._host.leads:
            self._live.clear()
            return
        live = self._live.get(batch.run)
        if live is None:
            if (run := self._run(batch.run)) is None:
                return
            # Forget the runs that have left memory, which has no event, once they are the majority.
            resident = self._host.engine.state.runs
            if len(self._live) > 2 * len(resident) + MAX_STALE_RUNS:
                self._live = {no: other for no, other in self._live.items() if no in resident or other.started}
            live = self._live[batch.run] = _LiveRun(self._labels(run.name))
        if batch.cost:
            self._registry.add(COST, batch.cost, *live.flow)
        for event in batch.events:
            if event.ordinal != NONE:
                self._record_step(live, batch, event)
            elif event.kind in FINAL:
                self._record_run(live, batch, event.kind)

    def _record_run(self, live: _LiveRun, batch: Happened, status: str) -> None:
        self._live.pop(batch.run, None)
        self._registry.add(RUNS, 1, *live.flow, status)
        if (run := self._run(batch.run)) is not None:
            self._registry.observe(RUN_SECONDS, _seconds(run.started_wall, batch.wall), *live.flow)

    def _record_step(self, live: _LiveRun, batch: Happened, event: HistoryEvent) -> None:
        key, kind, now = event[:2], event.kind, batch.wall
        if kind in ENDS_ATTEMPT:
            if (started := live.started.pop(key, None)) is not None:
                self._registry.observe(ATTEMPT_SECONDS, _seconds(started, now), *live.flow)
            if kind in FINAL:
                live.queued.pop(key, None)
                self._record_outcome(live, batch, event)
            elif (started is not None or kind == "backing_off") and (error := error_type(event)):
                self._record_error(live.flow, error)
            if kind == "queued":
                live.queued.setdefault(key, now)
        elif starts_attempt(event) and not self._is_function(batch, event):
            live.started[key] = now
            queued = live.queued.pop(key, None) or self._ready_at(batch, event)
            self._registry.observe(QUEUE_SECONDS, _seconds(queued, now), *live.flow)

    def _is_function(self, batch: Happened, event: HistoryEvent) -> bool:
        """Return whether a step is the function of an async flow, whose time includes all its waits."""
        scope = self._host.engine.state.scopes.get((batch.run, event.scope))
        scope = scope or self._host.view.scope(batch.run, event.scope)
        if scope is None or scope.history is None or event.ordinal >= scope.history.first:
            return False
        node = async_node(self._host.values, batch.run, event)
        return node is not None and is_function(node)

    def _ready_at(self, batch: Happened, event: HistoryEvent) -> int:
        """Estimate when a step was queued, if that happened in the same log entry or under another leader."""
        step = self._host.engine.state.steps.get((batch.run, event.scope, event.ordinal))
        return step.started_wall if step is not None and step.token % (1 << GENERATION_BITS) == 1 else batch.wall

    def _record_outcome(self, live: _LiveRun, batch: Happened, event: HistoryEvent) -> None:
        if event.kind in BAD or not event.attempt:
            step = self._host.values.step(batch.run, event.scope, event.ordinal)
            is_parent = step is not None and step.child != NONE
            if is_parent and not event.attempt:
                return
            is_parent |= bool(step and step.error and step.error.cause and self._is_function(batch, event))
            if event.kind in BAD and not is_parent:
                self._record_error(live.flow, step.error.type if step and step.error else error_type(event))
        self._registry.add(STEPS, 1, *live.flow, event.kind)

    def _record_error(self, flow: Labels, error: str) -> None:
        known = self._error_types[flow]
        if len(known) < MAX_ERROR_TYPES and len(error) <= MAX_ERROR_TYPE_CHARS:
            known.add(error)
        self._registry.add(ERRORS, 1, *flow, error if error in known else OTHER)

    # Gauges

    def sample(self) -> Measurements:
        """Return the gauges that describe the current state."""
        state, now = self._host.engine.state, self._host.environment.flow_clock.wall()
        gauges = Registry().totals
        self._sample_blocked(gauges)
        self._sample_apps(gauges)
        self._sample_queues(gauges, now)
        self._sample_named_queues(gauges, now)
        oldest = [group.runs[0] for group in self._host.engine.census(Topic.OVERDUE)]
        due = [(state.runs[number].name, state.runs[number].started_wall) for number in oldest]
        for schedule in state.schedules.values():
            if not schedule.paused:
                due.append((schedule.flow, next_start(*pending_times(schedule)) or now))
                gauges[SKIPPED][self._labels(schedule.flow)] += bool(schedule.past and not schedule.past[-1].run_id)
        for flow, since in due:
            labels = self._labels(flow)
            gauges[LATE_SECONDS][labels] = max(gauges[LATE_SECONDS][labels], _seconds(since, now))
        return gauges

    def _sample_queues(self, gauges: Measurements, now: int) -> None:
        for queue in queue_views(self._host.engine, self._host.view, now):
            labels = self._labels(queue.flow)
            gauges[QUEUED_RUNS][labels] += queue.queued
            gauges[QUEUE_AGE][labels] = max(gauges[QUEUE_AGE][labels], queue.age_ms(now) / 1000)
            if queue.period_ms:
                gauges[RECENT_RUNS][*labels, "started"] += queue.started
                gauges[RECENT_RUNS][*labels, "finished"] += queue.finished
                gauges[RECENT_RUNS][*labels, "failed"] += queue.failed

    def _sample_named_queues(self, gauges: Measurements, now: int) -> None:
        workers = [worker for worker in self._host.attached_workers() if not worker.is_leaving]
        for rank, queue in enumerate(named_queue_views(self._host.engine, self._host.view)):
            app = (namespace_of(queue.app), unqualified(queue.app))
            labels = (*app, queue.name) if rank < self._max_flows else (OTHER, OTHER, OTHER)
            gauges[NAMED_LENGTH][labels] += queue.length
            gauges[NAMED_AGE][labels] = max(gauges[NAMED_AGE][labels], queue.age_ms(now) / 1000)
            gauges[NAMED_RUNNING][labels] += queue.running
            gauges[NAMED_PAUSED][labels] += queue.paused
            gauges[NAMED_WORKERS][labels] += sum(
                (worker.namespace, worker.app) == app and serves(worker.queues, queue.name) for worker in workers
            )

    def _sample_blocked(self, gauges: Measurements) -> None:
        engine = self._host.engine
        for group in engine.census(Topic.UNCERTAIN, Topic.STRANDED, Topic.OUT_OF_RETRIES, Topic.AWAITS_CODE):
            labels = self._labels(group.flow)
            gauges[BLOCKED][*labels, _blocked_reason(group)] += group.steps
            if group.topic == Topic.AWAITS_CODE:
                gauges[PARKED_RUNS][labels] += len(group.runs)
        for lane in engine.state.lanes.values():
            if no_worker_reason(engine.state, lane):
                gauges[BLOCKED][*self._labels(lane.flow), "no_worker"] += lane.size
            elif lane.kind == "doubt":
                gauges[BLOCKED][*self._labels(lane.flow), "uncertain"] += lane.size
        for line, run in unserved_lines(engine.state):
            gauges[BLOCKED][*self._labels(run.name), "no_worker"] += line.size

    def _sample_apps(self, gauges: Measurements) -> None:
        """Add the gauges of the apps. Only the first few releases in use have their own series."""
        workers = [qualify(worker.namespace, worker.app) for worker in self._host.attached_workers()]
        for rank, app in enumerate(app_views(self._host.engine)):
            is_named = rank < self._max_flows
            labels = (namespace_of(app.name), unqualified(app.name)) if is_named else (OTHER, OTHER)
            if is_named and app.current:
                gauges[APP_INFO][*labels, app.current] = 1
            for release in app.releases_in_use[:MAX_RELEASES] if is_named else ():
                own = (*labels, release.release)
                gauges[RELEASE_PERCENT][own] = release.percent
                gauges[RELEASE_RUNS][*own, "live"] = release.live_runs
                gauges[RELEASE_RUNS][*own, "parked"] = release.parked_runs
                gauges[RELEASE_RUNS][*own, "finished"] = release.finished_runs
                gauges[RELEASE_RUNS][*own, "failed"] = release.failed_runs
            gauges[APP_UNCHOSEN][labels] += bool(app.waiting_release)
            gauges[APP_RELEASES][labels] += len(app.releases_in_use)
            gauges[APP_WORKERS][labels] += workers.count(app.name)
            for release in app.releases:
                gauges[APP_SLOTS][labels] += release.max_steps
                gauges[APP_RUNNING][labels] += release.running_steps
                on_release = "current" if release.release == app.current else "another"
                gauges[APP_RUNS][*labels, on_release] += release.live_runs


def _blocked_reason(group: Group) -> str:
    if group.topic == Topic.STRANDED:
        return "unplaceable" if group.release is None else "no_worker"
    return "uncertain" if group.topic == Topic.UNCERTAIN else "parked"


def _seconds(start_ms: int, end_ms: int) -> float:
    return (end_ms - start_ms) / 1000 if end_ms > start_ms else 0.0
