"""The critical path of a run: the chain of steps that determined its duration.

The search starts at the last step to finish and repeatedly moves to the dependency that finished last, descending into
groups, maps, loops and sub-flows. The links partition the run's duration. `graft.use_cases.explanations.time_spent`
breaks each link down by activity.
"""

from __future__ import annotations

from collections.abc import Sequence

from attrs import frozen

from graft.api.runs import StepView
from graft.plan.undo_blocks import undone_path
from graft.statuses import DEADLINE
from graft.use_cases.explanations.run_tree import RunTree, is_item


@frozen
class PathLink:
    """The interval during which one step delayed the run, in Unix milliseconds.

    It extends from the end of the step's predecessor to the step's own end. `is_between` marks a scope in which no step
    was active. An empty `path` denotes the run.
    """

    path: str
    since: int
    until: int
    is_between: bool = False


def critical_path(tree: RunTree, since: int, until: int) -> list[PathLink]:
    """Return contiguous, non-empty links that cover the interval from `since` to `until`."""
    path = _Path(tree, until)
    path.walk_scope("", since, until)
    return path.links[::-1]


class _Path:
    """A critical path under construction. `links` is in reverse order."""

    def __init__(self, tree: RunTree, now: int) -> None:
        self._tree, self._now = tree, now
        self.links: list[PathLink] = []

    def walk_scope(self, scope: str, since: int, until: int) -> None:
        """Walk backwards through the steps of a scope."""
        steps = _FinishOrder(self._candidates(scope), self._now)
        is_truncated = bool(scope) and (self._tree.steps[scope].rounds or 0) > len(self._tree.steps_in(scope))
        step, at = steps.pop_last(), until
        while step is not None and at > since:
            end = min(max(steps.end(step), since), at)
            self._add(scope, end, at, is_between=True)
            before = self._predecessor(step, steps)
            if before is None:
                start = min(max(steps.start(step), since), end) if is_truncated else since
            else:
                start = min(max(steps.end(before), since), end)
            if any(map(_took_part, step.children)) and not self._tree.is_checked(step):
                self.walk_scope(step.path, start, end)
            else:
                self._add(step.path, start, end)
            step, at = before, start
        self._add(scope, since, at, is_between=not is_truncated)  # iterations omitted from the view ran then

    def _candidates(self, scope: str) -> Sequence[StepView]:
        """Return a scope's steps. An async flow's function spans its calls, and a pending deadline delays nothing."""
        steps = self._tree.steps_in(scope)
        if all(step.call is None for step in steps):
            return steps
        return [step for step in steps if not self._tree.is_function(step) and step.reason != DEADLINE]

    def _add(self, path: str, since: int, until: int, *, is_between: bool = False) -> None:
        if since < until:
            self.links.append(PathLink(path, since, until, is_between))

    def _predecessor(self, step: StepView, steps: _FinishOrder) -> StepView | None:
        """Return the sibling that `step` waited for, or None if it started with its scope."""
        if step.call is not None:  # only the end of another call lets the function continue
            return steps.pop_last(steps.start(step))
        if step.status == "cancelled":
            failed = self._tree.failure(self._tree.scope(step.path), step.reason)
            if failed is not None:
                return failed
        start = steps.start(step)
        needs = self._tree.needs(step)
        if needs:
            done = [dependency for dependency in needs if _took_part(dependency) and steps.end(dependency) <= start]
            return max(done, key=steps.end, default=None)
        if is_item(step):
            return steps.pop_last(start) if start > steps.first_start else None
        follows_all = self._tree.is_final(step) or undone_path(step.path) is not None
        return steps.pop_last(start) if follows_all else None


class _FinishOrder:
    """The steps of a scope, ordered by finish time. Unfinished steps count as finishing now."""

    def __init__(self, steps: Sequence[StepView], now: int) -> None:
        self._now = now
        self._remaining = sorted(filter(_took_part, steps), key=self._order)
        self.first_start = min(map(self.start, self._remaining), default=now)

    def _order(self, step: StepView) -> tuple[int, int, bool]:
        """Order by finish time, breaking ties in favour of the longest step."""
        return self.end(step), -self.start(step), step.status == "running"

    def start(self, step: StepView) -> int:
        return step.started_at or self.end(step)

    def end(self, step: StepView) -> int:
        return step.ended_at or self._now

    def pop_last(self, until: int | None = None) -> StepView | None:
        """Remove and return the last step to finish by `until`. Removing it guarantees that the walk terminates."""
        while self._remaining and until is not None and self.end(self._remaining[-1]) > until:
            self._remaining.pop()
        return self._remaining.pop() if self._remaining else None


def _took_part(step: StepView) -> bool:
    """Return whether another step could have waited for this one: it started or was skipped."""
    return step.started_at is not None or (step.status == "skipped" and step.ended_at is not None)
