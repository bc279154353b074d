"""Robust statistics that decide whether a measurement is unusual.

Durations and sizes vary by factors, so their spread is the median absolute deviation (MAD) of their logarithms. A mean
and a standard deviation would let one earlier incident hide the next. The MAD alone is too strict: it is zero for a
steady step, and ignores a second mode. A minimum ratio, a minimum difference and a quantile cover those cases.
"""

from __future__ import annotations

from collections.abc import Sequence
from math import comb, exp, log1p
from statistics import median
from typing import Final, NamedTuple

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
