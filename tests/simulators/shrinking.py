"""The shrinker of the Raft and engine simulators, whose cases have more to shrink than their faults."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from graft.sim.shrinking import Shrinker


class BoundedShrinker[CaseT, ResultT](Shrinker[CaseT, ResultT]):
    """A shrinker that gives up after `max_runs` runs, and reports each smaller case."""

    def __init__(
        self,
        failure: ResultT,
        run: Callable[[CaseT], ResultT],
        is_same_failure: Callable[[ResultT], bool],
        max_runs: int,
        on_progress: Callable[[CaseT], None] = lambda case: None,
    ) -> None:
        super().__init__(failure, run, is_same_failure)
        self._runs_left = max_runs
        self._on_progress = on_progress

    def try_cases(self, cases: Iterable[CaseT]) -> bool:
        for case in cases:
            if self._runs_left <= 0:
                break
            self._runs_left -= 1
            if super().try_cases([case]):
                self._on_progress(case)
                return True
        return False

    def repeat(self, shrink_pass: Callable[[Shrinker[CaseT, ResultT]], None]) -> ResultT:
        """Repeat a pass until it makes no progress, and return the best result."""
        while True:
            previous = self.best
            shrink_pass(self)
            if self.best is previous:
                return self.best
