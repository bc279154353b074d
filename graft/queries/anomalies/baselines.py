"""The measurements of a run, and their comparison with those of earlier runs.

A run contributes only the extremes of each node. The slowest item of a map is thus compared with the slowest items of
earlier runs, so a wide map or a habitual straggler raises no more false alarms than a single step.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from graft.api.anomalies import ITEM_COUNT, RESULT_SIZE, SLOW_STEP
from graft.queries.anomalies.outliers import Tolerance, UsualRange, usual_range

BASELINE_RUNS: Final = 20
SPAN: Final = "span"  # the time from ready to finished, for estimates

_TIME: Final = Tolerance(ratio=3, difference=2000)
TOLERANCES: Final = {
    SLOW_STEP: _TIME,
    SPAN: _TIME,
    RESULT_SIZE: Tolerance(ratio=5, difference=1024),
    ITEM_COUNT: Tolerance(ratio=3, difference=4),
}


class Series(NamedTuple):
    """One kind of measurement of one node. A task's `definition` is a digest, so editing it starts a new series."""

    kind: str
    node: str
    definition: int = 0


class Sample(NamedTuple):
    """A measurement, with the scope and ordinal of its step."""

    value: int
    step: tuple[int, int]
    is_running: bool = False


class Extremes(dict[Series, tuple[Sample, Sample]]):
    """The lowest and the highest sample of each series in one run."""

    def add(self, series: Series, sample: Sample) -> None:
        low, high = self.get(series, (sample, sample))
        self[series] = min(low, sample), max(high, sample)


class Baseline:
    """The usual measurements of some runs."""

    def __init__(self, runs: Sequence[Extremes]) -> None:
        self.runs = runs

    def usual(self, series: Series, *, highest: bool = True) -> UsualRange | None:
        """Return the range of a run's highest or lowest sample, or None if too few runs have one."""
        samples = [run[series][highest].value for run in self.runs if series in run]
        return usual_range(samples, TOLERANCES[series.kind])

    def outliers(self, run: Extremes) -> Iterator[tuple[Series, Sample, int]]:
        """Yield each unusual sample with the median that it was compared with. A fast step is never unusual."""
        for series, (low, high) in run.items():
            if (usual := self.usual(series)) and high.value > usual.high:
                yield series, high, usual.median
            elif series.kind != SLOW_STEP and (usual := self.usual(series, highest=False)) and low.value < usual.low:
                yield series, low, usual.median
