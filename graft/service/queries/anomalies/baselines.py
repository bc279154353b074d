"""The measurements of a run, and their comparison with those of earlier runs.

A run contributes only the extremes of each node. The slowest item of a map is thus compared with the slowest items of
earlier runs, so a wide map or a habitual straggler raises no more false alarms than a single step.

Durations and sizes vary by factors, so their spread is the median absolute deviation (MAD) of their logarithms. A mean
and a standard deviation would let one earlier incident hide the next. The MAD alone is too strict: it is zero for a
steady step, and ignores a second mode. A minimum ratio, a minimum difference and a quantile cover those cases.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from math import comb, exp, log1p
from statistics import median
from typing import Final, NamedTuple

from graft.api.inspection import ITEM_COUNT, RESULT_SIZE, SLOW_STEP

MIN_SAMPLES: Final = 5
DEVIATIONS: Final = 4 * 1.4826  # four standard deviations of a normal distribution, in MADs
TAIL_SHARE: Final = 0.2  # a value that occurs more often than this is usual
TAIL_MARGIN: Final = 1.5

RECENT_WINDOWS: Final = (5, 20)  # runs: for an outage, and for a smaller rise
EARLIER_RUNS: Final = 100
MIN_EARLIER_RUNS: Final = 10
MIN_FAILURES: Final = 3
SIGNIFICANCE: Final = 0.005
QUIET_RUNS: Final = 20  # a rise is a new one only after this many runs without one
OUTCOMES_NEEDED: Final = QUIET_RUNS + max(RECENT_WINDOWS) + EARLIER_RUNS

BASELINE_RUNS: Final = 20
SPAN: Final = "span"  # the time from ready to finished, for estimates


class Tolerance(NamedTuple):
    """The ratio to the median and the difference from it that an outlier must both exceed."""

    ratio: float
    difference: int


class UsualRange(NamedTuple):
    """A median, and the limits beyond which a value is an outlier."""

    low: float
    median: int
    high: float


class FailureJump(NamedTuple):
    """The number of `failures` in the latest `runs`, and the failure rate before them."""

    failures: int
    runs: int
    usual_rate: float


def usual_range(samples: Sequence[int], tolerance: Tolerance) -> UsualRange | None:
    """Return the usual range of non-negative samples, or None if there are too few."""
    if len(samples) < MIN_SAMPLES:
        return None
    ordered, center, tail = sorted(samples), median(samples), int(len(samples) * TAIL_SHARE)
    spread = median(abs(log1p(sample) - log1p(center)) for sample in samples)
    ratio = max(tolerance.ratio, exp(DEVIATIONS * spread))
    low = min(center / ratio, center - tolerance.difference, ordered[tail] / TAIL_MARGIN)
    high = max(center * ratio, center + tolerance.difference, ordered[-1 - tail] * TAIL_MARGIN)
    return UsualRange(low, round(center), high)


def failure_jump(failed: Sequence[bool]) -> FailureJump | None:
    """Return the jump that the latest outcome reveals, unless an earlier one did. Outcomes are newest first."""
    jump = _significant_rise(failed)
    if jump is None or any(_significant_rise(failed[age:]) for age in range(1, QUIET_RUNS + 1)):
        return None
    return jump


def _significant_rise(failed: Sequence[bool]) -> FailureJump | None:
    for window in RECENT_WINDOWS:
        recent, earlier = failed[:window], failed[window : window + EARLIER_RUNS]
        is_testable = len(earlier) >= MIN_EARLIER_RUNS and recent[0] and sum(recent) >= MIN_FAILURES
        if is_testable and _p_value(recent, earlier) < SIGNIFICANCE:
            return FailureJump(sum(recent), window, sum(earlier) / len(earlier))
    return None


def _p_value(recent: Sequence[bool], earlier: Sequence[bool]) -> float:
    """Return the probability that so many of the failures are recent by chance (Fisher's exact test, one-sided)."""
    failures = sum(recent) + sum(earlier)
    counts = range(sum(recent), failures + 1)
    arrangements = sum(comb(len(recent), count) * comb(len(earlier), failures - count) for count in counts)
    return arrangements / comb(len(recent) + len(earlier), failures)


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
