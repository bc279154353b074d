"""Views of the flows' queues, from the counts that the engine keeps (`graft.engine.run_counts`)."""

from __future__ import annotations

from collections import Counter, defaultdict

from attrs import evolve

from graft.api.resources import QueueView
from graft.engine import Engine, run_counts
from graft.engine.census import Topic
from graft.engine.driver.state.view import StateView
from graft.engine.records import Run, RunCounts
from graft.engine.replay_rules import COUNT_RULES
from graft.engine.run_counts import MINUTE_MS, PERIOD_MINUTES, QUEUED, RUNNING, WAITING
from graft.engine.state import State
from graft.namespaces import belongs_to
from graft.service.queries.missing_workers import no_worker_reason, unserved_lines
from graft.statuses import FINAL


def count_unfinished(state: State) -> int:
    """Return the number of unfinished runs, including those on disk."""
    # The earliest rules have no `Flow` records, but keep every run in memory.
    return sum(flow.runs for flow in state.flows.values()) or len(state.live_runs())


def queue_views(engine: Engine, view: StateView, now: int, namespace: str | None = None) -> list[QueueView]:
    """List the flows with unfinished or recent runs, by stored name. `now` is Unix time in milliseconds."""
    state = engine.state
    parked = _count_by_flow(engine, Topic.AWAITS_CODE)
    unserved = _count_by_flow(engine, Topic.STRANDED)
    for lane in state.lanes.values():
        if no_worker_reason(state, lane):
            unserved[lane.flow] += lane.runs
    for line, run in unserved_lines(state):
        unserved[run.name] += line.size
    uncounted = _uncounted_runs(state)
    names = sorted(name for name in {*state.run_counts, *uncounted} if belongs_to(namespace, name))
    queues = (_queue_view(state, view, name, uncounted.get(name, []), now) for name in names)
    return [
        evolve(queue, parked=parked[queue.flow], unserved=unserved[queue.flow])
        for queue in queues
        if queue.unfinished or queue.started or queue.finished
    ]


def _count_by_flow(engine: Engine, topic: Topic) -> Counter[str]:
    counts = Counter[str]()
    for group in engine.census(topic):
        counts[group.flow] += len(group.runs)
    return counts


def _uncounted_runs(state: State) -> dict[str, list[Run]]:
    """Return the unfinished runs that have not changed since `COUNT_RULES`, by flow. They are all in memory."""
    runs = defaultdict[str, list[Run]](list)
    if sum(counts.unfinished for counts in state.run_counts.values()) < count_unfinished(state):
        for run in state.runs.values():
            if not run.activity and run.status not in FINAL:
                runs[run.name].append(run)
    return runs


def _queue_view(state: State, view: StateView, flow: str, uncounted: list[Run], now: int) -> QueueView:
    counts = state.run_counts.get(flow) or RunCounts(app=run_counts.app_of(uncounted[-1]))
    runs = Counter({QUEUED: counts.queued, RUNNING: counts.running, WAITING: counts.waiting})
    queued_since = []
    prefix = run_counts.queue_prefix(flow)
    if counts.queued and (oldest := next(view.pages("keys", prefix, prefix + b"\xff", group=prefix), None)):
        queued_since.append(int.from_bytes(oldest[0].removeprefix(prefix)[:8], "big"))
    for run in uncounted:
        activity = run_counts.activity_of(run, *run_counts.count_steps(state.steps_of_run(run.no)))
        runs[activity] += 1
        if activity == QUEUED:
            queued_since.append(run_counts.estimate_queued_since(state, run))
    minutes = run_counts.recent_minutes(counts, now - state.meta.clock_offset)
    return QueueView(
        flow=flow,
        app=counts.app,
        queued=runs[QUEUED],
        running=runs[RUNNING],
        waiting=runs[WAITING],
        oldest_queued_at=min(queued_since) + state.meta.clock_offset if queued_since else None,
        period_ms=PERIOD_MINUTES * MINUTE_MS if state.meta.rules >= COUNT_RULES else 0,
        started=sum(minute.started for minute in minutes),
        succeeded=sum(minute.succeeded for minute in minutes),
        failed=sum(minute.failed for minute in minutes),
        cancelled=sum(minute.cancelled for minute in minutes),
    )
