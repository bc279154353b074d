"""The metrics of a process. A metric is one row, declared beside the line that records it or reads it::

    SETTLED = Counter("graft_attempts_settled_total", "Attempts that ended on this member.", ("status",))
    ...
    instruments.add(SETTLED, 1, outcome.status)

    Reading(Gauge("graft_runs_live", "Runs that have not ended."), lambda host: len(host.engine.state.live_runs()))

The instruments are passed like a clock, so nothing is global and a test sees only what it measured. What is known
anyway is not recorded: a `Reading` takes it when somebody asks.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import accumulate
from typing import Any, Final, Generic, TypeVar

import msgspec
from attrs import frozen

from graft.interfaces import Counter, Gauge, Histogram, Instruments, Metric

S = TypeVar("S")
Labels = tuple[str, ...]
QUANTILES: Final = (0.5, 0.99)


class Sample(msgspec.Struct, frozen=True):
    """`suffix`: of a histogram's name, such as `_count`."""

    value: float
    labels: Mapping[str, str] = {}
    suffix: str = ""


class Series(msgspec.Struct, frozen=True):
    """A metric and what it is now: samples that differ in their labels. `quantiles`: of a histogram, for people."""

    metric: Metric
    samples: tuple[Sample, ...]
    quantiles: tuple[Sample, ...] = ()

    def flat(self) -> Iterator[tuple[str, float]]:
        """Each sample's name with its labels, and its value. Quantiles take the place of a histogram's buckets."""
        for sample in (*self.samples, *self.quantiles):
            if sample.suffix != "_bucket":
                labels = ",".join(f'{name}="{value}"' for name, value in sample.labels.items())
                yield self.metric.name + sample.suffix + (f"{{{labels}}}" if labels else ""), sample.value


class _Unmeasured:
    """Instruments that record nothing."""

    def add(self, counter: Counter, amount: float = 1, *labels: str) -> None: ...

    def set(self, gauge: Gauge, value: float, *labels: str) -> None: ...

    def observe(self, histogram: Histogram, value: float, *labels: str) -> None: ...


UNMEASURED: Final[Instruments] = _Unmeasured()


class Registry:
    """Instruments that keep what they are told, for `series`."""

    def __init__(self) -> None:
        self._numbers: dict[Counter | Gauge, dict[Labels, float]] = {}
        self._spread: dict[Histogram, dict[Labels, _Spread]] = {}

    def add(self, counter: Counter, amount: float = 1, *labels: str) -> None:
        values = self._numbers.setdefault(counter, {})
        values[labels] = values.get(labels, 0) + amount

    def set(self, gauge: Gauge, value: float, *labels: str) -> None:
        self._numbers.setdefault(gauge, {})[labels] = value

    def observe(self, histogram: Histogram, value: float, *labels: str) -> None:
        spreads = self._spread.setdefault(histogram, {})
        spread = spreads.get(labels)
        if spread is None:
            spread = spreads[labels] = _Spread(histogram.bounds)
        spread.observe(value)

    def series(self) -> Iterator[Series]:
        for metric, values in self._numbers.items():
            yield series_of(metric, values)
        for histogram, spreads in self._spread.items():
            named = [(dict(zip(histogram.labels, labels, strict=True)), spread) for labels, spread in spreads.items()]
            yield Series(
                histogram,
                tuple(sample for labels, spread in named for sample in spread.samples(labels)),
                tuple(sample for labels, spread in named for sample in spread.quantiles(labels)),
            )


class _Spread:
    """Invariant: `counts` has one more item than there are bounds, for what is above them all."""

    def __init__(self, bounds: tuple[float, ...]) -> None:
        self.bounds, self.counts, self.sum = bounds, [0] * (len(bounds) + 1), 0.0

    def observe(self, value: float) -> None:
        self.counts[bisect_left(self.bounds, value)] += 1
        self.sum += value

    def samples(self, labels: Mapping[str, str]) -> Iterator[Sample]:
        up_to = list(accumulate(self.counts))
        for bound, count in zip((*self.bounds, float("inf")), up_to, strict=True):
            yield Sample(count, {**labels, "le": "+Inf" if bound == float("inf") else f"{bound:g}"}, "_bucket")
        yield Sample(self.sum, labels, "_sum")
        yield Sample(up_to[-1], labels, "_count")

    def quantiles(self, labels: Mapping[str, str]) -> Iterator[Sample]:
        """The bound that so many are at most. The highest one stands for all above it."""
        up_to = list(accumulate(self.counts))
        for part in QUANTILES:
            place = min(bisect_left(up_to, part * up_to[-1]), len(self.bounds) - 1)
            yield Sample(self.bounds[place], {**labels, "quantile": f"{part:g}"})


@frozen
class Reading(Generic[S]):
    """A metric that is read when somebody asks. `read` gives its value, or one for each value of its only label."""

    metric: Counter | Gauge
    read: Callable[[S], float | Mapping[str, float]]


def measure(readings: Iterable[Reading[S]], source: S) -> Iterator[Series]:
    for reading in readings:
        found: Any = reading.read(source)
        by_label = isinstance(found, Mapping)
        values: dict[Labels, float] = {(label,): value for label, value in found.items()} if by_label else {(): found}
        yield series_of(reading.metric, values)


def series_of(metric: Counter | Gauge, values: Mapping[Labels, float]) -> Series:
    samples = (Sample(value, dict(zip(metric.labels, labels, strict=True))) for labels, value in values.items())
    return Series(metric, tuple(samples))
