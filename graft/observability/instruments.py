"""Raw values for a member's metrics. Each metric is declared next to the code that records or reads it.

Events are tallied in a `Registry`, which is injected like a clock. Values that already exist elsewhere are sampled on
demand by a `Reading`. Only `graft.observability.prometheus` imports prometheus-client, so `graft run` and the
simulator can record metrics without loading it.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from typing import Final

from attrs import frozen

from graft.interfaces import Counter, Gauge, Histogram, Instruments, Metric

Labels = tuple[str, ...]
Measurements = dict[Metric, dict[Labels, float]]


class Registry:
    """The recorded values of one member's metrics."""

    def __init__(self) -> None:
        self.totals: Measurements = defaultdict(lambda: defaultdict(float))
        self.buckets: dict[tuple[Histogram, Labels, int], int] = defaultdict(int)  # not cumulative

    def add(self, counter: Counter, amount: float = 1, *labels: str) -> None:
        self.totals[counter][labels] += amount

    def set(self, gauge: Gauge, value: float, *labels: str) -> None:
        self.totals[gauge][labels] = value

    def observe(self, histogram: Histogram, value: float, *labels: str) -> None:
        self.totals[histogram][labels] += value
        self.buckets[histogram, labels, bisect_left(histogram.bounds, value)] += 1

    def copy(self) -> Registry:
        copy = Registry()
        copy.totals.update({metric: values.copy() for metric, values in self.totals.items()})
        copy.buckets.update(self.buckets)
        return copy


class _NullInstruments:
    def add(self, counter: Counter, amount: float = 1, *labels: str) -> None: ...

    def set(self, gauge: Gauge, value: float, *labels: str) -> None: ...

    def observe(self, histogram: Histogram, value: float, *labels: str) -> None: ...


NULL_INSTRUMENTS: Final[Instruments] = _NullInstruments()


@frozen
class Reading[S]:
    """A metric sampled on demand. `read` returns its value, or a mapping keyed by its only label."""

    metric: Counter | Gauge
    read: Callable[[S], float | Mapping[str, float]]

    def sample(self, source: S) -> dict[Labels, float]:
        value = self.read(source)
        return {(label,): value[label] for label in value} if isinstance(value, Mapping) else {(): value}


def measure[S](readings: Iterable[Reading[S]], source: S) -> Measurements:
    return {reading.metric: reading.sample(source) for reading in readings}
