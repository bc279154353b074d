"""The shrinker shared by all simulators, which reduces a failing case to a small one that fails in the same way.

Faults are removed by delta debugging (Zeller & Hildebrandt, *Simplifying and isolating failure-inducing input*, TSE
2002). Runs are deterministic, so one run decides whether a candidate still fails. Each simulator supplies the
definition of "the same failure" and any further simplifications of its cases.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable


class Shrinker[CaseT, ResultT]:
    """A greedy search that keeps the result of the smallest failing case in `best`."""

    def __init__(
        self, failure: ResultT, run: Callable[[CaseT], ResultT], is_same_failure: Callable[[ResultT], bool]
    ) -> None:
        self.best = failure
        self._run = run
        self._is_same_failure = is_same_failure

    def try_cases(self, cases: Iterable[CaseT]) -> bool:
        """Adopt the first case that reproduces the failure, and return whether there was one."""
        for case in cases:
            result = self._run(case)
            if self._is_same_failure(result):
                self.best = result
                return True
        return False

    def remove_faults[FaultT](
        self,
        get_faults: Callable[[ResultT], tuple[FaultT, ...]],
        make_case: Callable[[ResultT, tuple[FaultT, ...]], CaseT],
    ) -> None:
        """Try removing blocks of faults, halving the block size down to one."""
        size = len(get_faults(self.best))
        while size:
            start = 0
            while start < len(faults := get_faults(self.best)):
                if not self.try_cases([make_case(self.best, faults[:start] + faults[start + size :])]):
                    start += size
            size //= 2
