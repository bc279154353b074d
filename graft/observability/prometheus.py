"""Export of a member's metrics through prometheus-client, without its global registry."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator, Mapping
from itertools import accumulate
from typing import Final

from attrs import Factory, frozen
from prometheus_client import CollectorRegistry, Metric, generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily
from prometheus_client.registry import Collector

from graft.interfaces import Counter, Histogram
from graft.observability.instruments import Labels, Measurements, Registry

CONTENT_TYPE: Final = "text/plain; version=0.0.4; charset=utf-8"
QUANTILES: Final = (0.5, 0.99)


@frozen(eq=False)
class MemberCollector(Collector):
    """A collector of one member's sampled and recorded metrics. Metrics without samples are omitted."""

    sampled: Measurements
    recorded: Registry = Factory(Registry)

    def collect(self) -> Iterator[Metric]:
        for metric, values in (*self.sampled.items(), *self.recorded.totals.items()):
            if isinstance(metric, Histogram):
                histogram = HistogramMetricFamily(metric.name, metric.help, labels=metric.labels)
                bounds = [*(f"{bound:g}" for bound in metric.bounds), "+Inf"]
                for labels, total in values.items():
                    histogram.add_metric(labels, list(zip(bounds, self._counts(metric, labels), strict=True)), total)
                yield histogram
            elif values:
                family_type = CounterMetricFamily if isinstance(metric, Counter) else GaugeMetricFamily
                family = family_type(metric.name, metric.help, labels=metric.labels)
                for labels, value in values.items():
                    family.add_metric(labels, value)
                yield family

    def render(self) -> str:
        """Return the metrics in the Prometheus text format."""
        registry = CollectorRegistry()
        registry.register(self)
        return generate_latest(registry).decode()

    def summarize(self) -> dict[str, float]:
        """Return the values by sample name, with quantiles instead of buckets.

        A quantile is the upper bound of its bucket, capped at the largest finite bound.
        """
        samples = (sample for family in self.collect() for sample in family.samples if "le" not in sample.labels)
        summary = {_sample_name(sample.name, sample.labels): sample.value for sample in samples}
        for histogram, labels in dict.fromkeys(key[:2] for key in self.recorded.buckets):
            counts = self._counts(histogram, labels)
            for quantile in QUANTILES:
                bucket = min(bisect_left(counts, quantile * counts[-1]), len(histogram.bounds) - 1)
                named = dict(zip(histogram.labels, labels, strict=True), quantile=f"{quantile:g}")
                summary[_sample_name(histogram.name, named)] = histogram.bounds[bucket]
        return summary

    def _counts(self, histogram: Histogram, labels: Labels) -> list[int]:
        """Return the cumulative bucket counts, ending with +Inf."""
        buckets = range(len(histogram.bounds) + 1)
        return list(accumulate(self.recorded.buckets.get((histogram, labels, bucket), 0) for bucket in buckets))


def _sample_name(name: str, labels: Mapping[str, str]) -> str:
    pairs = ",".join(f'{label}="{value}"' for label, value in labels.items())
    return f"{name}{{{pairs}}}" if pairs else name
