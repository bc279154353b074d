"""The `rate` of a concurrency key. The harness also checks each start against `tests.simulators.engine.rates`."""

import pytest
from attrs import evolve

from graft.engine import batches
from graft.engine.commands import RegisterPlan, needed_version
from graft.plan import Concurrency, decode, encode
from graft.plan.pools import NO_LIMIT
from tests.engine.test_backlog import ASYNC, HOUR, Shop
from tests.engine.test_coalescing import alone
from tests.simulators.engine import invariants
from tests.support.engines import flow, task

FIVE = Concurrency(limit=NO_LIMIT, rate=(5, 1000))


def limited(kind, policy=FIVE):
    if kind == "task":
        return alone(task("work", concurrency=policy))
    plan = ASYNC if kind == "async" else flow(task("work"))
    return evolve(plan, blocks=(evolve(plan.root, concurrency=policy),))


def begun(shop):
    invariants.check(shop.state)
    return sorted(run for run, _, _ in shop.attempts)


@pytest.mark.parametrize("kind", ["task", "async", "dag"])
def test_starts_are_evenly_spaced_in_order_and_through_restarts(kind):
    shop = Shop(limited(kind), slots=100)
    runs = shop.fill(30)
    for count in range(1, 30):
        shop.sleep(199)
        assert begun(shop) == runs[:count]
        shop.reload()
        shop.sleep(1)
    assert begun(shop) == runs
    assert shop.rates.checked == 29


def test_other_keys_go_on():
    shop = Shop(limited("async"), slots=100)
    first, _ = shop.fill(2, key="acme")
    assert begun(shop) == [first]
    other, _ = shop.fill(2, key="globex")
    assert begun(shop) == [first, other]


@pytest.mark.parametrize("kind", ["task", "async"])
def test_a_backlog_keeps_its_rate_when_the_workers_return(kind):
    shop = Shop(limited(kind))
    runs = shop.fill(30)
    for _ in range(40):
        shop.sleep(200)
    assert shop.state.lanes, "some of it is on disk"
    shop.connect(100)
    shop.lead()
    assert begun(shop) == runs[:1]
    shop.sleep(200)
    assert begun(shop) == runs[:2]


@pytest.mark.parametrize("kind", ["task", "async"])
def test_a_run_that_is_cancelled_before_it_starts_passes_its_turn_on(kind):
    shop = Shop(limited(kind))
    first, second = shop.fill(2)
    shop.cancel(first)
    shop.connect(100)
    shop.work()
    shop.sleep(200)
    assert begun(shop) == [second]


def test_a_limit_applies_too():
    shop = Shop(limited("task", Concurrency(rate=(5, 1000))), slots=100)
    first, second, third = shop.fill(3)
    shop.sleep(1000)
    assert begun(shop) == [first]
    shop.settle((first, 0, 0))
    shop.settle((second, 0, 0))
    assert begun(shop) == []
    shop.sleep(200)
    assert begun(shop) == [third]


def test_a_start_is_rejected_only_within_the_interval_even_if_no_timer_has_fired():
    shop = Shop(limited("dag", Concurrency(limit=NO_LIMIT, when_full="reject", rate=(1, HOUR))), slots=100)
    shop.fill(1)
    assert "has reached its rate of 1/h" in shop.try_start().refused
    shop.wall += HOUR  # Engine time stands still while no member runs.
    shop.reload()
    assert shop.try_start().refused is None
    assert shop.try_start().refused is not None


def test_a_high_rate_starts_batches():
    shop = Shop(limited("task", Concurrency(limit=NO_LIMIT, rate=(100, 1000))), slots=100)
    shop.fill(30)
    for count in range(5, 30, 5):
        shop.sleep(49)
        assert len(begun(shop)) == count
        shop.sleep(1)


def test_idle_keys_leave_nothing_and_expire_in_batches():
    shop = Shop(limited("dag"), slots=1000)
    for number in range(batches.BATCH_SIZE + 1):
        shop.try_start(key=str(number))
    shop.timers(200)
    assert len(shop.state.key_rates) == 1
    assert shop.engine.next_timer()[1] == shop.wall
    shop.timers(0)
    shop.drain()
    assert not [key for _, key in shop.stored if key.startswith(b"key_rate")]
    assert (shop.state.rate_timers, shop.engine.next_timer()[1]) == ([], None)


@pytest.mark.parametrize("kind", ["task", "dag"])
def test_only_a_plan_with_a_rate_needs_the_new_cluster_version(kind):
    old, new = encode(limited(kind, Concurrency())), encode(limited(kind))
    assert b'"rate"' not in old
    assert needed_version(RegisterPlan(old)) < needed_version(RegisterPlan(new)) == 19
    assert decode(new) == limited(kind)
