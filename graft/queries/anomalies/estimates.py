"""A run's estimated time remaining: the longest path through its unfinished nodes, at their usual durations."""

from __future__ import annotations

from graphlib import TopologicalSorter
from math import ceil, inf
from typing import Final

from attrs import frozen

from graft.api.anomalies import ITEM_COUNT, SLOW_STEP
from graft.api.runs import active_ms
from graft.engine.records import NONE, Run, Scope, Step
from graft.engine_driver.state.values import Values
from graft.queries.anomalies.baselines import SPAN, Baseline
from graft.queries.anomalies.outliers import UsualRange
from graft.queries.anomalies.profiles import RunProfile, Subject
from graft.statuses import FINAL

UNKNOWN: Final = inf  # propagates through sums and maxima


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
        if scope.outcome not in ("", "succeeded"):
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
