"""Recording of metrics, and their export for Prometheus and `graft status`."""

import subprocess
import sys

import pytest

from graft.interfaces import Counter, Gauge, Histogram
from graft.observability.instruments import Reading, Registry, measure
from graft.observability.prometheus import MemberCollector

CALLS = Counter("calls_total", "Calls.", ("method",))
DEPTH = Gauge("depth", "Depth.")
SECONDS = Histogram("call_seconds", "Latency.", (0.1, 1, 10))


def test_counters_accumulate_per_label_and_registry():
    registry = Registry()
    for amount, method in [(1, "Get"), (2, "Get"), (1, "List")]:
        registry.add(CALLS, amount, method)
    assert MemberCollector({}, registry).render().splitlines() == [
        "# HELP calls_total Calls.",
        "# TYPE calls_total counter",
        'calls_total{method="Get"} 3.0',
        'calls_total{method="List"} 1.0',
    ]
    assert MemberCollector({}, Registry()).summarize() == {}


def test_a_gauge_keeps_its_last_value():
    registry = Registry()
    registry.set(DEPTH, 4)
    registry.set(DEPTH, 3)
    assert MemberCollector({}, registry).summarize() == {"depth": 3}


def test_buckets_are_cumulative_and_keep_their_released_labels():
    registry = Registry()
    for value in (0.1, 0.5, 70):
        registry.observe(SECONDS, value)
    assert MemberCollector({}, registry).render().splitlines()[1:] == [
        "# TYPE call_seconds histogram",
        'call_seconds_bucket{le="0.1"} 1.0',
        'call_seconds_bucket{le="1"} 2.0',
        'call_seconds_bucket{le="10"} 2.0',
        'call_seconds_bucket{le="+Inf"} 3.0',
        "call_seconds_count 3.0",
        "call_seconds_sum 70.6",
    ]


def test_the_summary_has_quantiles_instead_of_buckets():
    registry = Registry()
    for value in [0.05] * 60 + [5] * 38 + [50, 60]:
        registry.observe(SECONDS, value)
    assert MemberCollector({}, registry).summarize() == {
        "call_seconds_sum": pytest.approx(303),
        "call_seconds_count": 100,
        'call_seconds{quantile="0.5"}': 0.1,
        'call_seconds{quantile="0.99"}': 10,
    }


def test_a_reading_returns_one_value_or_one_per_label():
    readings = (Reading(DEPTH, len), Reading(CALLS, lambda names: dict.fromkeys(names, 1)))
    summary = MemberCollector(measure(readings, "ab")).summarize()
    assert summary == {"depth": 2, 'calls_total{method="a"}': 1, 'calls_total{method="b"}': 1}
    assert "calls" not in MemberCollector(measure(readings, "")).render()


@pytest.mark.release
@pytest.mark.slow
def test_the_embedded_engine_and_the_simulator_do_not_import_prometheus_client():
    modules = "graft.member.embedded.engine, graft.service.status, graft.sim.flow.process, graft.sim.full.process"
    code = f"import sys, {modules}; assert 'prometheus_client' not in sys.modules"
    subprocess.run([sys.executable, "-c", code], check=True)
