"""Each attempt is charged for its share of a member, at the price when it started."""

import pytest

from graft import formatting
from graft.engine.commands import RULES, RegisterMember
from graft.engine.records import HOUR_MS
from graft.plan import Retry
from graft.sim.capacity import CapacitySimulation, WorkloadAttempt, WorkloadRun, WorkloadStep
from graft.sim.flow.cluster import ClusterSetup
from tests.support.engines import EngineHarness, flow, task

CAPACITY = {"slots": (("*", 100), ("python", 8), ("run", 0)), "resources": (("cpu", 16_000), ("gpu", 2))}


def started(*nodes):
    """Start a flow on a member whose Python slots cost 1 per hour each."""
    harness = EngineHarness()
    harness.register("a", hourly_cost=8_000_000, **CAPACITY)
    harness.start(flow(*nodes))
    return harness


def work(harness, status="succeeded", **more):
    """Settle the only attempt after an hour, and return the run's cost."""
    harness.reload()
    harness.timers(HOUR_MS)
    (key,) = harness.attempts
    harness.settle(key, status, **more)
    return harness.engine.state.runs[1].cost


@pytest.mark.parametrize(
    ("needs", "cost"), [({}, 1), ({"cpu": 500}, 1), ({"cpu": 4000}, 2), ({"cpu": 4000, "gpu": 1}, 4)]
)
def test_an_attempt_pays_for_its_dominant_share(needs, cost):
    assert work(started(task("a", resources=tuple(needs.items())))) == cost


def test_retries_undo_and_earlier_generations_count_but_backoff_does_not():
    harness = started(task("a", undo=task("undo")), task("b", needs=("a",), retry=Retry(attempts=2)))
    assert [work(harness), work(harness, "failed")] == [1, 2]
    harness.timers(HOUR_MS)
    assert [work(harness, "failed"), work(harness)] == [3, 4]
    harness.reload()
    harness.retry()
    assert work(harness) == 5


@pytest.mark.parametrize(("reason", "cost"), [("taken from old/a, 1s old", 0), ("not cached: x changed", 1)])
def test_a_cache_hit_is_free(reason, cost):
    assert work(started(task("a")), reason=reason) == cost


def test_a_new_price_applies_only_to_later_attempts():
    harness = started(task("a"), task("b", needs=("a",)))
    harness.apply(RegisterMember("a", harness.incarnation, rules=RULES, hourly_cost=80_000_000, **CAPACITY))
    assert [work(harness), work(harness)] == [1, 11]


def test_a_lost_attempt_counts_but_an_outage_does_not():
    harness = started(task("a"))
    harness.timers(HOUR_MS)
    harness.wall += 100 * HOUR_MS
    harness.register("a")
    assert work(harness) == 1


def test_costs_are_shown_without_exponents():
    amounts = (0, 0.5, 0.096, 0.000001234, 0.99999, 1234.567)
    assert list(map(formatting.cost, amounts)) == ["0.00", "0.50", "0.096", "0.00000123", "1.00", "1234.57"]


def test_a_simulated_workload_runs_and_prices_steps_with_resources():
    run = WorkloadRun("r", "p", 0, 1, steps={"a": WorkloadStep("succeeded", attempts=(WorkloadAttempt(HOUR_MS),))})
    plans, setup = {"p": flow(task("a", resources=(("cpu", 1000),)))}, ClusterSetup(("a", "b"), (("*", 4),))
    result = CapacitySimulation(plans, [run], setup, hourly_cost=8).simulate()
    assert (result.unfinished, result.cost.members, result.cost.runs) == (0, 16, 2)
