"""The `rate` of a concurrency key. The harness also checks each start against `tests.simulators.engine.rates`."""

from collections import Counter

import pytest
from attrs import evolve

from graft.engine import Engine, batches, steps
from graft.engine.backlog import rows
from graft.engine.commands import RULES, PauseQueue, StartRun, decode_command
from graft.engine.driver.state.loader import Loader
from graft.engine.records import DAY_MS
from graft.engine.replay_rules import GATE_RULES
from graft.engine.scheduler.gates import TOO_LATE
from graft.plan import Block, Concurrency, DeclaredPool, ErrorRecord, Node, Plan, Retry, decode, encode
from graft.plan.actions import GroupAction
from graft.plan.apps import NO_WORKER, app_base
from graft.plan.pools import NO_LIMIT
from tests.engine import test_backlog
from tests.engine.driver.test_previews import Applying, compare
from tests.engine.test_backlog import ASYNC, HOUR, Shop
from tests.engine.test_coalescing import alone
from tests.simulators.engine import harness, invariants
from tests.simulators.engine.apps.replicas import check_replicas
from tests.support.engines import EngineHarness, flow, task
from tests.support.operation_counts import assert_bounded, count_operations

FIVE = Concurrency(limit=NO_LIMIT, rate=(5, 1000))
HOURLY = Concurrency(limit=NO_LIMIT, rate=(1, HOUR))
KINDS = ["task", "async", "dag"]
RETRY = Retry(attempts=9, initial_ms=1, max_ms=1)


def limited(kind, policy=FIVE, **options):
    if kind == "task":
        return alone(task("work", concurrency=policy, **options))
    plan = ASYNC if kind == "async" else flow(task("work"))
    return evolve(plan, blocks=(evolve(plan.root, concurrency=policy),))


def begun(shop):
    invariants.check(shop.state)
    return sorted(run for run, _, _ in shop.attempts)


@pytest.mark.parametrize("kind", KINDS)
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


@pytest.mark.parametrize("kind", KINDS)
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


@pytest.mark.parametrize("rate", [20, 50, 500])
def test_a_backlog_drains_at_its_rate_although_timers_are_late(rate):
    shop = Shop(limited("task", Concurrency(limit=NO_LIMIT, rate=(rate, 1000))), slots=1000, window=1000)
    shop.fill(rate + 40)
    first = len(shop.attempts)
    assert first <= max(1, rate // 20)
    start = shop.wall
    while shop.wall < start + 1000:
        shop.timers(shop.engine.next_timer()[1] - shop.wall + 3)
    assert 0.9 <= (len(shop.attempts) - first) / (rate * (shop.wall - start) / 1000) <= 1.05


def test_a_start_costs_the_same_for_any_backlog():
    def operations(count):
        shop = Shop(limited("task"), slots=100)
        shop.fill(count)
        shop.drain()
        with count_operations() as counts:
            for _ in range(4):
                shop.sleep(200)
        return Counter({name: lines for name, lines in counts.items() if name.startswith("/engine")})

    assert_bounded(operations(20), operations(60), 40)


# Work that cannot start


def test_a_paused_queue_does_not_hold_up_its_key():
    shop = Shop(limited("task"), slots=100)
    shop.apply(PauseQueue("shop", "bulk", paused=True, **shop.stamp()))
    held = shop.fill(20, queue="bulk")
    first, second = shop.fill(2)
    assert begun(shop) == [first]
    shop.apply(PauseQueue("shop", "bulk", paused=False, **shop.stamp()))
    assert begun(shop) == [first]
    for count in range(1, 21):
        shop.sleep(200)
        assert begun(shop) == [*held[:count], first]
    shop.sleep(200)
    assert second in begun(shop)
    check_replicas(shop.log, 0)


@pytest.mark.parametrize("kind", KINDS)
def test_a_paused_run_does_not_hold_up_its_key_and_keeps_its_place(kind):
    shop = Shop(limited(kind))
    first, second, _ = shop.fill(3)
    shop.pause(first)
    shop.connect(100)
    assert begun(shop) == [second]
    shop.unpause(first)
    assert begun(shop) == [second]
    shop.sleep(200)
    assert begun(shop) == [first, second]


def test_a_full_pool_does_not_hold_up_the_key():
    pooled = flow(task("work", concurrency=FIVE, uses=(("db", 1),)), resources=(DeclaredPool("db", 1),))
    shop = Shop(pooled, slots=100)
    first, _ = shop.fill(2)
    (other,) = shop.fill(1, flow(task("work", concurrency=FIVE)))
    shop.sleep(200)
    assert begun(shop) == [first, other]


def test_a_run_outside_an_app_needs_no_worker():
    cluster = EngineHarness()
    cluster.register()
    cluster.start(limited("dag"))
    assert cluster.engine.state.runs[1].status == "running"


def test_a_paused_run_keeps_its_limit():
    shop = Shop(limited("task", Concurrency(rate=(5, 1000))))
    first, _ = shop.fill(2)
    shop.pause(first)
    shop.connect(100)
    shop.sleep(1000)
    assert begun(shop) == []


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(("options", "accepted"), [({"when_full": "reject"}, 1), ({"max_queue": 2}, 3)])
def test_arrivals_count_the_work_that_has_not_started(kind, options, accepted):
    shop = Shop(limited(kind, evolve(FIVE, **options)))
    shop.fill(1)
    shop.pause(1)
    for _ in range(5):
        shop.sleep(1000)
        shop.try_start()
    assert len(shop.state.live_runs()) == accepted


def test_the_queue_timeout_counts_the_wait_for_a_worker_but_not_for_the_rate():
    shop = Shop(limited("task", queue_timeout_ms=300), slots=100, window=100)
    runs = shop.fill(10)
    for _ in range(4):
        shop.sleep(200)
    assert begun(shop) == runs[:5]
    shop.connect(0)
    shop.sleep(200)
    shop.sleep(299)
    assert not shop.ended
    for _ in range(5):
        shop.sleep(1)
    assert list(shop.ended) == [f"r{run}" for run in runs[5:]]


# Further attempts


def test_retries_pass_the_gate_and_alternate_with_first_attempts():
    shop = Shop(limited("task", retry=RETRY), slots=100)
    shop.fill(4)
    for _ in range(6):
        (key,) = shop.attempts
        shop.settle(key, "failed")
        shop.sleep(199)
        assert not shop.attempts
        shop.sleep(1)
    assert shop.started == [1, 1, 2, 1, 3, 2, 4]


@pytest.mark.parametrize("when_full", ["reject", "cancel_running"])
def test_a_retry_does_not_wait_if_nothing_may(when_full):
    shop = Shop(limited("task", evolve(HOURLY, when_full=when_full), retry=RETRY), slots=100)
    (run,) = shop.fill(1)
    shop.settle((run, 0, 0), "failed")
    shop.sleep(1)
    assert begun(shop) == [run]


@pytest.mark.parametrize("when_full", ["queue", "reject"])
def test_steps_that_are_lost_together_start_again_one_by_one(when_full):
    shop = Shop(limited("task", evolve(FIVE, when_full=when_full)), slots=100)
    for _ in range(3):
        shop.fill(1)
        shop.sleep(200)
    shop.register()
    shop.connect(100)
    for count in (1, 2, 3):
        assert len(begun(shop)) == count
        shop.sleep(200)


def test_a_start_that_reached_no_worker_costs_no_interval():
    shop = Shop(limited("task", HOURLY), slots=100)
    first, _ = shop.fill(2)
    shop.settle((first, 0, 0), "lost", ErrorRecord(NO_WORKER, "it left"))
    assert begun(shop) == [first]


def test_a_once_step_that_its_member_returns_waits_for_the_next_start():
    cluster = EngineHarness()
    cluster.register()
    cluster.start(flow(task("work", concurrency=FIVE, effect="once")))
    cluster.settle((1, 0, 0), "lost", TOO_LATE)
    cluster.timers(199)
    assert not cluster.attempts
    cluster.timers(1)
    assert cluster.attempts[1, 0, 0].attempt == 1


def test_a_step_without_attempts_passes_the_gate_when_it_opens_its_scope():
    inner = Block("group", "inner", (task("work"),))
    outer = Block("flow", "flow", (Node("inner", GroupAction(1), concurrency=FIVE),))
    shop = Shop(Plan("flow", (outer, inner)))
    runs = shop.fill(12)
    shop.sleep(1000)
    shop.connect(100)
    for count in range(1, 13):
        assert begun(shop) == runs[:count]
        shop.sleep(200)


# Changes of rate


@pytest.mark.parametrize("kind", KINDS)
def test_a_key_follows_the_rate_of_its_latest_request(kind):
    shop = Shop(limited(kind, HOURLY), slots=100)
    runs = shop.fill(20)
    shop.sleep(100)
    shop.fill(1, limited(kind))
    shop.sleep(99)
    assert begun(shop) == runs[:1]
    shop.sleep(1)
    assert begun(shop) == runs[:2]
    shop.fill(1)
    shop.sleep(HOUR - 1)
    assert begun(shop) == runs[:2]
    shop.sleep(1)
    assert begun(shop) == runs[:3]


def test_a_slower_rate_counts_from_a_start_whose_interval_has_passed():
    shop = Shop(limited("task"), slots=100)
    (first,) = shop.fill(1)
    shop.sleep(1000)
    shop.reload()
    (second,) = shop.fill(1, limited("task", HOURLY))
    shop.sleep(HOUR - 1001)
    assert begun(shop) == [first]
    shop.sleep(1)
    assert begun(shop) == [first, second]


def test_a_retry_does_not_change_the_rate():
    shop = Shop(limited("task", HOURLY), slots=100)
    (old,) = shop.fill(1)
    shop.settle((old, 0, 0), "failed")
    (new,) = shop.fill(1, limited("task"))
    shop.retry(old)
    shop.sleep(200)
    shop.sleep(200)
    assert begun(shop) == [old, new]


def test_a_superseded_release_does_not_change_the_rate():
    def two_steps(policy):
        return flow(task("first"), task("work", needs=("first",), concurrency=policy))

    shop = Shop(two_steps(HOURLY), slots=100)
    (old,) = shop.fill(1)
    shop.plan = shop.add_plan(two_steps(FIVE))
    shop.connect(100, release="B")
    new = shop.apply(StartRun("new", shop.plan, b"{}", app_base("shop", "B"), **shop.stamp())).result
    shop.settle((new, 0, 0))
    shop.settle((old, 0, 0))
    shop.sleep(200)
    assert begun(shop) == [old, new]


# Storage


def test_idle_keys_are_not_in_memory_and_leave_the_store_in_batches():
    def stored_gates():
        shop.drain()
        return sum(key.startswith((rows.GATES, b"gate:")) for _, key in shop.stored)

    shop = Shop(limited("dag", Concurrency(limit=NO_LIMIT, rate=(1, DAY_MS))), slots=1000)
    for number in range(batches.BATCH_SIZE + 1):
        shop.try_start(key=str(number))
    assert (shop.state.gates, shop.state.wakes) == ({}, [])
    shop.timers(DAY_MS - 1)
    shop.reload()
    waiter = shop.try_start(key="0").result
    assert shop.state.runs[waiter].status == "queued"
    shop.cancel(waiter)
    shop.timers(2 * DAY_MS)
    assert stored_gates() == 2
    shop.timers(0)
    assert stored_gates() == 0


def test_a_gate_moves_between_memory_and_disk_alike_on_all_members():
    shop = Shop(limited("task"), slots=100)
    for count in (1, 3, 1, 2):
        shop.fill(count)
        for _ in range(count):
            shop.sleep(200)
    compare([decode_command(data) for data in shop.log], ["", "preview", "", "", "preview", "drain", ""])


def test_a_preview_can_end_a_step_that_waits_at_a_gate():
    shop = Shop(limited("task"), slots=100)
    _, waiter = shop.fill(2)
    member = Applying()
    for index, data in enumerate(shop.log, start=1):
        member.apply(index, decode_command(data))
        member.overlay.take(member.engine.drain())
    copy = Engine()
    Loader(copy, member.view).load_copy(waiter)
    step = copy.state.steps[waiter, 0, 0]
    steps.end(copy.state, step, "cancelled")
    assert not step.gate_line


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("slots", [100, 0], ids=["started", "granted"])
def test_the_waiters_of_the_previous_release_move_to_the_gate_in_order(kind, slots, monkeypatch):
    for module in (harness, test_backlog):
        monkeypatch.setattr(module, "RULES", GATE_RULES - 1)
    monkeypatch.setattr(batches, "BATCH_SIZE", 8)
    shop = Shop(limited(kind), slots=slots)
    runs = shop.fill(20)
    shop.sleep(100)
    assert shop.state.key_rates
    assert shop.state.lanes, "some of them are on disk"
    monkeypatch.setattr(test_backlog, "RULES", RULES)
    shop.connect(slots)
    shop.reload()
    shop.connect(100)
    runs.append(shop.try_start().result)
    for _ in range(9):
        shop.timers(10)
    # A run that had its grant has begun already, so only its steps were waiting for the worker.
    first = 2 if kind == "async" and not slots else 1
    assert begun(shop) == runs[:first]
    shop.sleep(10)
    if slots or kind == "dag":
        first += 1
    for count in range(first, len(runs) + 1):
        assert begun(shop) == runs[:count]
        shop.sleep(200)


@pytest.mark.parametrize("kind", ["task", "dag"])
def test_only_a_plan_with_a_rate_stores_it(kind):
    old, new = encode(limited(kind, Concurrency())), encode(limited(kind))
    assert b'"rate"' not in old
    assert decode(new) == limited(kind)
