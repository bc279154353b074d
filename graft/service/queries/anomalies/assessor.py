"""Assessment of a run: the earlier runs to compare it with, the differences, and the estimated time remaining."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from graphlib import TopologicalSorter
from itertools import islice
from math import ceil, inf
from typing import Final

from attrs import frozen

from graft.api.inspection import FAILURE_RATE, ITEM_COUNT, RESULT_SIZE, SLOW_STEP, Anomaly, RunAssessment
from graft.api.run_query import RunQuery
from graft.api.runs import active_ms
from graft.engine.driver.state.values import Values
from graft.engine.driver.state.view import RunHead, StateView
from graft.engine.records import NONE, Run, Scope, Step
from graft.errors import StoreCorrupt
from graft.formatting import duration
from graft.plan.quantities import render_size
from graft.service.queries.anomalies.baselines import (
    BASELINE_RUNS,
    MIN_SAMPLES,
    OUTCOMES_NEEDED,
    SPAN,
    Baseline,
    Sample,
    Series,
    UsualRange,
    failure_jump,
)
from graft.service.queries.anomalies.profiles import MAX_EVENTS, RunProfile, Subject
from graft.service.queries.candidates import CandidateSource
from graft.service.queries.inspection.states import Checkpoint, Pacer
from graft.service.queries.search import RunFilter
from graft.statuses import BAD, FINAL, INTERRUPTED
from graft.utilities.caches import LruCache

UNKNOWN: Final = inf  # propagates through sums and maxima

CACHED_PROFILES: Final = 256
MAX_ANOMALIES: Final = 20  # per run
MAX_SCANNED_RUNS: Final = 10_000  # of any flow; older ones are found through the search index
OVERTAKING_RUNS: Final = 200  # later runs that are checked for having finished first
COMPLETED: Final = BAD | {"succeeded"}


@frozen
class Estimator:
    """An estimator for one run. `now` is in Unix milliseconds, and `wall` is the same time on the clock of sleeps."""

    values: Values
    run: Run
    profile: RunProfile
    samples: Baseline
    spans: Baseline
    now: int
    wall: int

    def remaining_ms(self) -> int | None:
        """Return the estimate, or None if a step has no baseline, is far overdue or needs a user."""
        remaining = self._scope_ms(self.values.scope(self.run.no, 0))
        return None if remaining == UNKNOWN else round(remaining)

    def _scope_ms(self, scope: Scope) -> float:
        if scope.outcome not in ("", "succeeded") or scope.history is not None:  # the next calls are unknown
            return UNKNOWN
        graph, to_end = self.values.graph(scope), dict[int, float]()
        successors = {i: [target for target, _ in graph.successors[i]] for i in graph.ordinals.values()}
        for ordinal in TopologicalSorter(successors).static_order():
            to_end[ordinal] = self._step_ms(scope, ordinal) + max((to_end[i] for i in successors[ordinal]), default=0)
        return sum(max((to_end[i] for i in phase), default=0) for phase in (graph.body, graph.finals))

    def _step_ms(self, scope: Scope, ordinal: int) -> float:
        step, subject = self.values.step(scope.run, scope.no, ordinal), self.profile.subject(scope.no, ordinal)
        span = self.spans.usual(subject.series(SPAN))
        if step is None or step.earlier or step.status in ("pending", "ready"):
            return _time_left(span, 0)
        if step.status in FINAL:
            return 0
        if step.needs_user or step.status == "backing_off":
            return UNKNOWN
        if step.wake:
            return max(0, step.wake - self.wall)
        if step.child != NONE:
            return self._children_ms(step, subject, span)
        started_at = self.profile.running.get((scope.no, ordinal), self.now)
        return _time_left(self.samples.usual(subject.series(SLOW_STEP)), self.now - started_at)

    def _children_ms(self, step: Step, subject: Subject, span: UsualRange | None) -> float:
        scope = self.values.scope(step.run, step.child)
        if scope.kind == "body":
            return self._scope_ms(scope)
        elapsed = active_ms(step.started_wall, self.now, self.run.pauses)
        if scope.kind == "loop":
            return _time_left(span, elapsed) or UNKNOWN  # once overdue, any number of iterations may follow
        return self._map_ms(scope, subject, span, elapsed)

    def _map_ms(self, scope: Scope, subject: Subject, span: UsualRange | None, elapsed: int) -> float:
        """Return a map's time left. Its parallelism is observed, because pools and workers also limit it."""
        items = self.samples.usual(subject.series(ITEM_COUNT))
        if span is None or items is None or not items.median:
            return UNKNOWN
        ages = [self.now - at for (scope_no, _), at in self.profile.running.items() if scope_no == scope.no]
        width = scope.slots or self.values.graph(scope).nodes[scope.node].action.slots or 1
        if 0 < len(ages) < scope.remaining:
            width = len(ages)
        wave_ms, waves_left = span.median / ceil(items.median / width), ceil(scope.remaining / width)
        on_schedule = wave_ms * ceil(scope.total / width) - elapsed
        remaining = max(0, min(on_schedule, wave_ms * waves_left), wave_ms * (waves_left - 1))
        if not ages:  # the items are waiting, or are scopes
            return remaining or UNKNOWN
        series = subject.series(SLOW_STEP)
        fastest, slowest = self.samples.usual(series, highest=False), self.samples.usual(series)
        if len(ages) == scope.remaining and fastest and slowest:  # only the running attempts are left
            return max(0, fastest.median - min(ages), min(remaining, slowest.median - min(ages)))
        return remaining


def _time_left(usual: UsualRange | None, elapsed_ms: int) -> float:
    return UNKNOWN if usual is None or elapsed_ms > usual.high else max(0, usual.median - elapsed_ms)


class Assessor:
    """A reader that compares runs with earlier runs of their flows. It caches the measurements of each run."""

    def __init__(
        self, view: StateView, values: Values, index: Callable[[], CandidateSource | None], checkpoint: Checkpoint
    ) -> None:
        self._view, self._values, self._index, self._pacer = view, values, index, Pacer(checkpoint)
        self._profiles = LruCache[tuple[int, int], RunProfile](CACHED_PROFILES)

    async def assess(self, run: Run, now: int | None) -> RunAssessment:
        """Assess a run at `now` (Unix ms), which is None if the engine has stopped. Hooks are not assessed."""
        earlier = [] if run.caller else await self._earlier_runs(run)
        if len(earlier) < MIN_SAMPLES:
            return RunAssessment()
        anomalies = _failure_anomalies(run, earlier)
        history, profile = await self._history(earlier), await self.profile(run)
        baseline = Baseline([past.samples for _, past in history])
        observed = profile.observed(None if run.paused == INTERRUPTED else now)
        outliers = islice(baseline.outliers(observed), MAX_ANOMALIES - len(anomalies))
        anomalies += [self._describe(run, *outlier) for outlier in outliers]
        remaining, is_overdue = None, any(anomaly.is_running for anomaly in anomalies)
        if now is not None and run.status == "running" and not (run.paused or profile.is_partial or is_overdue):
            spans = Baseline([past.spans for status, past in history if status == "succeeded"])
            wall = now - self._view.meta().clock_offset
            remaining = Estimator(self._values, run, profile, baseline, spans, now, wall).remaining_ms()
        return RunAssessment(tuple(anomalies), remaining, len(history), profile.is_partial)

    async def profile(self, run: Run) -> RunProfile:
        """Return the current measurements of a run."""
        key = run.no, run.generation
        profile = self._profiles.get(key) or self._profiles.put(key, RunProfile(self._view, self._values, run))
        await profile.update(self._pacer)
        return profile

    async def _history(self, earlier: list[RunHead]) -> list[tuple[str, RunProfile]]:
        """Return the status and the profile of each baseline run. There are fewer if they are large."""
        history: list[tuple[str, RunProfile]] = []
        for head in earlier[:BASELINE_RUNS]:
            try:
                history.append((head.status, await self.profile(self._values.run(head.no))))
            except StoreCorrupt:
                if self._view.run(head.no) is not None:  # otherwise it was removed during the scan
                    raise
            if len(history) >= MIN_SAMPLES and sum(past.events for _, past in history) >= MAX_EVENTS:
                break
        return history

    async def _earlier_runs(self, run: Run) -> list[RunHead]:
        """Return the flow's runs that completed before this one, latest first."""
        limit = OUTCOMES_NEEDED if run.status in BAD else BASELINE_RUNS
        low = max(0, run.no - MAX_SCANNED_RUNS)
        heads = await self._select(run, self._view.heads(run.no, low), limit)
        if len(heads) < limit and low and (index := self._index()) is not None:
            page = await index.lookup(RunFilter(RunQuery(name=run.name)).terms, low)
            heads += await self._select(run, self._view.heads_of(page.numbers or ()), limit - len(heads))
        heads += await self._select(run, self._view.heads(run.no + OVERTAKING_RUNS, run.no + 1), OVERTAKING_RUNS)
        return sorted(heads, key=_finish_order, reverse=True)

    async def _select(self, run: Run, heads: Iterable[RunHead], limit: int) -> list[RunHead]:
        selected: list[RunHead] = []
        for head in heads:
            is_comparable = head.name == run.name and head.status in COMPLETED
            if is_comparable and (not run.ended_wall or _finish_order(head) < _finish_order(run)):
                selected.append(head)
                if len(selected) == limit:
                    break
            if self._pacer.is_due():
                await self._pacer.checkpoint()
        return selected

    def _describe(self, run: Run, series: Series, sample: Sample, usual: int) -> Anomaly:
        path, value = self._values.paths.path(run.no, *sample.step), sample.value
        if series.kind == SLOW_STEP:
            verb = "has been running for" if sample.is_running else "took"
            message = f"{path} {verb} {duration(value)} (usually {duration(usual)})"
        elif series.kind == RESULT_SIZE:
            message = f"{path} returned {render_size(value)} (usually {render_size(usual)})"
        else:
            message = f"{path} has {value:,} {'item' if value == 1 else 'items'} (usually {usual:,})"
        return Anomaly(series.kind, series.node, path, value, usual, message, sample.is_running)


def _finish_order(run: Run | RunHead) -> tuple[int, int]:
    return run.ended_wall, run.no


def _failure_anomalies(run: Run, earlier: list[RunHead]) -> list[Anomaly]:
    jump = failure_jump([run.status in BAD, *(head.status in BAD for head in earlier)])
    if jump is None:
        return []
    usual = round(100 * jump.usual_rate)
    message = f"{jump.failures} of the last {jump.runs} runs failed (usually {usual}%)"
    return [Anomaly(FAILURE_RATE, "", "", 100 * jump.failures // jump.runs, usual, message)]
