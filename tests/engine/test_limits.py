"""Pools, rate limits, fair scheduling and concurrency keys."""

from __future__ import annotations

from collections import Counter
from random import Random
from typing import Any

import pytest

from graft.engine.commands import RegisterPlan, RemoveRuns, StartRun, SweepRun
from graft.engine.replay_rules import FAIR_RULES
from graft.engine.scheduler.fair_queue import AGING_INTERVAL, STARVATION_THRESHOLD, is_aging_start
from graft.plan import Block, Concurrency, DeclaredPool, Node, Plan, Retry, encode
from graft.plan.actions import GroupAction
from tests.simulators.engine.invariants import check
from tests.support.engines import EngineHarness, ForEach, flow, group, task
from tests.support.matrices import sizes


def driven_with(slots: int = 100, **capacity: Any) -> EngineHarness:
    made = EngineHarness(slots=(("*", slots),))
    made.register(**capacity)
    return made


def named(name: str, *nodes: Node, blocks: tuple[Block, ...] = (), **options: Any) -> Plan:
    return Plan(name, (Block("flow", name, nodes, **options), *blocks))


def tasks(count: int, **options: Any) -> tuple[Node, ...]:
    return tuple(task(f"t{i}", **options) for i in range(count))


def running(driven: EngineHarness) -> list[tuple[int, int]]:
    """Return the (run, ordinal) of each running attempt."""
    return sorted((run, ordinal) for run, _, ordinal in driven.attempts)


# Pools


def test_pool_limits_concurrency_and_reclaims_units() -> None:
    driven = driven_with()
    driven.start(flow(*tasks(5, uses=(("db", 1),)), task("free"), resources=(DeclaredPool("db", 2),)))
    assert len(driven.attempts) == 3  # two that use the pool, and one that does not
    for _ in range(4):
        driven.settle(min(key for key in driven.attempts if key[2] != 5))
    assert driven.engine.state.pool_ledger.used("flow/db") == 1
    driven.settle(driven.key("free"))
    driven.settle(min(driven.attempts))
    assert driven.engine.state.pool_ledger.holders == {}
    assert driven.ended == {"r": "succeeded"}


def test_attempt_can_use_several_pool_units() -> None:
    driven = driven_with()
    driven.start(flow(*tasks(4, uses=(("db", 2),)), resources=(DeclaredPool("db", 5),)))
    assert len(driven.attempts) == 2


def test_pools_are_scoped_by_flow_name() -> None:
    driven = driven_with()
    for name in ("a", "b", "a"):
        driven.start(
            named(name, *tasks(2, uses=(("db", 1),)), resources=(DeclaredPool("db", 1),)), f"{name}{driven.now}"
        )
        driven.now += 1
    assert running(driven) == [(1, 0), (2, 0)]


def test_last_registered_plan_sets_pool_limit() -> None:
    driven = driven_with()
    old = flow(*tasks(5, uses=(("db", 1),)), resources=(DeclaredPool("db", 3),))
    driven.start(old)
    new = encode(flow(*tasks(5, uses=(("db", 1),)), resources=(DeclaredPool("db", 1),)))
    driven.apply(RegisterPlan(new, **driven.stamp()))
    assert len(driven.attempts) == 3  # running attempts continue
    driven.settle(min(driven.attempts))
    assert len(driven.attempts) == 2
    driven.apply(RegisterPlan(encode(old), **driven.stamp()))
    assert len(driven.attempts) == 3


def test_cluster_pool_is_shared_by_all_flows() -> None:
    driven = driven_with()
    driven.configure(pools=(DeclaredPool("gpu", 3),))
    for name in ("a", "b"):
        driven.start(named(name, *tasks(4, uses=(("cluster.gpu", 1),))), name)
    assert len(driven.attempts) == 3
    driven.configure()  # removes the limit
    assert len(driven.attempts) == 8


def test_lost_member_releases_pool_units() -> None:
    driven = driven_with()
    driven.start(flow(*tasks(3, uses=(("db", 1),)), resources=(DeclaredPool("db", 1),)))
    for _ in range(3):
        driven.down()
        assert driven.engine.state.pool_ledger.holders == {}
        driven.register()
        assert len(driven.attempts) == 1


def test_exhausted_pool_does_not_block_other_steps() -> None:
    driven = driven_with(slots=2)
    driven.start(flow(*tasks(50, uses=(("db", 1),)), *map(task, "abcd"), resources=(DeclaredPool("db", 1),)))
    assert running(driven) == [(1, 0), (1, 50)]


# Rate limits


@pytest.mark.release
@pytest.mark.slow
def test_rate_limit_holds_across_failover_and_restart() -> None:
    """A rate of 50/s holds within 2% over a minute, including the initial one-second burst."""
    driven = driven_with(10)
    driven.check = False
    uses = (("api", 1),)
    driven.start(flow(*(task(f"t{i}", uses=uses) for i in range(3300)), resources=(DeclaredPool("api", 0, 50, 1000),)))
    start, started = driven.now, 0
    troubles = {20_000: driven.reload, 40_000: driven.restart}  # the next leader has only what was stored
    while driven.now - start < 60_000:
        while driven.attempts:
            started += 1
            driven.settle(min(driven.attempts))
        if troubles and driven.now - start > min(troubles):
            troubles.pop(min(troubles))()
            driven.now += 1
            continue
        due, _ = driven.engine.next_timer()
        assert due is not None
        driven.timers(max(1, due - driven.now))
    assert not troubles
    assert 2940 <= started <= 3060


def test_slow_rate_allows_initial_burst_of_one() -> None:
    driven = driven_with()
    driven.start(flow(*tasks(3, uses=(("mail", 1),)), resources=(DeclaredPool("mail", 0, 10, 3_600_000),)))
    assert len(driven.attempts) == 1
    driven.timers(359_999)
    assert len(driven.attempts) == 1
    driven.timers(1)
    assert len(driven.attempts) == 2


def test_request_above_bucket_capacity_waits_for_full_bucket() -> None:
    driven = driven_with()
    driven.start(flow(*tasks(2, uses=(("api", 10),)), resources=(DeclaredPool("api", 0, 2, 1000),)))
    assert len(driven.attempts) == 1
    driven.timers(4999)
    assert len(driven.attempts) == 1
    driven.timers(1)
    assert len(driven.attempts) == 2


# Fair scheduling


def order(driven: EngineHarness, most: int = 10_000) -> list[int]:
    """Run steps on a single slot, and return their run numbers in start order."""
    served: list[int] = []
    while driven.attempts and len(served) < most:
        (key,) = driven.attempts
        served.append(key[0])
        driven.settle(key)
    return served


def test_a_higher_priority_goes_first() -> None:
    driven = driven_with(1)
    nodes = (task("first"), *(task(f"p{p}", priority=("const", p)) for p in (-1, 0, 5, 2)))
    driven.start(flow(*nodes))
    started = []
    while driven.attempts:
        (key,) = driven.attempts
        started.append(nodes[key[2]].name)
        driven.settle(key)
    assert started == ["p5", "p2", "first", "p0", "p-1"]


def test_many_steps_of_one_flow_delay_another_flow_by_one() -> None:
    driven = driven_with(1)
    driven.check = False
    driven.start(named("big", *tasks(1000)), "big")
    order(driven, 10)
    driven.start(named("small", *tasks(5)), "small")
    assert order(driven, 12) == [1, 1, 2, 1, 2, 1, 2, 1, 2, 1, 2, 1]


@pytest.mark.slow
def test_a_hundred_thousand_steps_delay_another_flow_by_one() -> None:
    driven = driven_with(1)
    driven.check = False
    driven.start(named("big", task("page", for_each=ForEach(("list",)))), "big")
    driven.items(driven.decides[0], 100_000)
    order(driven, 10)
    driven.start(named("small", *tasks(3)), "small")
    assert order(driven, 8) == [1, 1, 2, 1, 2, 1, 2, 1]


def test_slots_are_shared_evenly_between_flows_then_runs() -> None:
    driven = driven_with(1)
    driven.check = False
    for i in range(4):
        driven.start(named("many", *tasks(100)), f"many-{i}")
    driven.start(named("one", *tasks(100)), "one")
    assert Counter(order(driven, 120)[8:]) == pytest.approx({5: 56, 1: 14, 2: 14, 3: 14, 4: 14}, abs=2)


def test_no_priority_starves_another() -> None:
    driven = driven_with(1)
    driven.check = False
    driven.start(named("urgent", *tasks(1000, priority=("const", 100))), "urgent")
    driven.start(named("late", *tasks(10, priority=("const", -100))), "late")
    assert order(driven, 900).count(2) >= 900 // (STARVATION_THRESHOLD + 3 * AGING_INTERVAL)


@pytest.mark.parametrize("stride", [1, 2, 3, 16, 17, 64])
def test_aging_share_is_independent_of_stride(stride: int) -> None:
    share = sum(is_aging_start(1 + stride * i) for i in range(16_000)) / 16_000
    assert share == pytest.approx(1 / AGING_INTERVAL, rel=0.1)


def test_old_rules_start_steps_in_fifo_order() -> None:
    driven = driven_with(1, rules=FAIR_RULES - 1)
    driven.start(named("big", *tasks(10)), "big")
    driven.start(named("small", *tasks(2, priority=("const", 9))), "small")
    assert order(driven, 4) == [1, 1, 1, 1]
    driven.register(rules=FAIR_RULES)  # the new rules also apply to queued steps
    assert order(driven, 3) == [2, 2, 1]


# Run concurrency


def start(driven: EngineHarness, plan: Plan, run_id: str, key: str = "") -> str | None:
    hash = driven.apply(RegisterPlan(encode(plan), **driven.stamp())).result
    return driven.apply(StartRun(run_id, hash, b"{}", key=key, **driven.stamp())).refused


def deploy(**options: Any) -> Plan:
    return named("deploy", task("a"), finals=(task("clean"),), concurrency=Concurrency(**options))


@sizes("count", 100, 1000)
def test_runs_with_same_key_are_serialized(count: int) -> None:
    driven = driven_with()
    driven.check = False
    for i in range(count):
        assert start(driven, deploy(), f"r{i}") is None
    assert driven.engine.state.runs[2].status == "queued"
    seen = []
    while driven.attempts:
        assert len(driven.attempts) == 1
        (key,) = driven.attempts
        seen.append(key[0])
        driven.settle(key)
    assert seen == [run for run in range(1, count + 1) for _ in range(2)]
    assert set(driven.ended.values()) == {"succeeded"}


def test_runs_with_different_keys_do_not_wait() -> None:
    driven = driven_with()
    for i, key in enumerate(["prod", "test", "prod"]):
        start(driven, deploy(), f"r{i}", key)
    assert running(driven) == [(1, 0), (2, 0)]
    assert driven.engine.state.runs[3].reason == "waits for its turn: the key `deploy:prod` is taken"


def test_reject_policy_rejects_run_when_key_is_held() -> None:
    driven = driven_with()
    assert start(driven, deploy(when_full="reject"), "r1") is None
    refused = start(driven, deploy(when_full="reject"), "r2")
    assert refused == "run r1 has the key `deploy`, and nothing may wait for it"
    assert 2 not in driven.engine.state.runs


def test_full_queue_rejects_run() -> None:
    driven = driven_with()
    assert [start(driven, deploy(max_queue=1), f"r{i}") for i in range(3)] == [
        None,
        None,
        "run r0 has the key `deploy`, and 1 wait for it already",
    ]


def test_cancel_running_starts_newest_run_after_cleanup() -> None:
    driven = driven_with()
    nodes = (task("copy", undo=task("back")), task("switch", needs=("copy",)))
    newest = named("deploy", *nodes, finals=(task("clean"),), concurrency=Concurrency(when_full="cancel_running"))
    start(driven, newest, "r0")
    driven.settle((1, 0, 0))
    for i in (1, 2):
        start(driven, newest, f"r{i}")
    assert driven.ended == {"r1": "cancelled"}  # it never started
    started = []
    for status in ("cancelled", "succeeded", "succeeded"):
        (key,) = driven.attempts
        started.append((key[0], driven.engine.state.node_of(driven.engine.state.steps[key]).name))
        driven.settle(key, status)
    assert started == [(1, "switch"), (1, "copy.undo"), (1, "clean")]
    assert driven.ended["r0"] == "cancelled"
    assert running(driven) == [(3, 0)]


@pytest.mark.parametrize("of_node", [False, True])
@pytest.mark.parametrize(("rules", "who"), [(6, ""), (7, " (run r1)")])
def test_cancellation_reason_names_replacing_run(of_node: bool, rules: int, who: str) -> None:
    driven, bound = driven_with(rules=rules), Concurrency(when_full="cancel_running")
    plan = named("f", task("a", concurrency=bound)) if of_node else named("f", task("a"), concurrency=bound)
    start(driven, plan, "r0")
    start(driven, plan, "r1")
    assert driven.engine.state.steps[1, 0, 0].reason == f"a later one took its place{who}: `cancel_running`"


def test_queued_run_can_be_cancelled_paused_and_reloaded() -> None:
    driven = driven_with()
    for i in range(4):
        start(driven, deploy(), f"r{i}")
    driven.cancel(2)
    assert driven.ended == {"r1": "cancelled"}
    driven.pause(3)
    driven.restart()
    driven.settle((1, 0, 0))
    driven.settle((1, 0, 1))
    assert running(driven) == [(4, 0)], "a paused run does not hold up the next one"
    driven.unpause(3)
    assert driven.engine.state.runs[3].status == "queued"
    driven.settle((4, 0, 0))
    driven.settle((4, 0, 1))
    assert running(driven) == [(3, 0)]


def test_retry_is_rejected_while_key_is_held() -> None:
    driven = driven_with()
    start(driven, deploy(), "r1")
    driven.settle((1, 0, 0), "failed")
    driven.settle((1, 0, 1))
    start(driven, deploy(), "r2")
    assert driven.retry(1).refused == "run r2 has the key `deploy`: try again when that has ended"
    driven.settle((2, 0, 0))
    driven.settle((2, 0, 1))
    assert driven.retry(1).refused is None


# Step concurrency


def test_node_concurrency_applies_across_runs() -> None:
    driven = driven_with()
    plan = named("f", task("free"), task("alone", concurrency=Concurrency()))
    for i in range(3):
        driven.start(plan, f"r{i}")
    assert running(driven) == [(1, 0), (1, 1), (2, 0), (3, 0)]
    assert driven.engine.state.steps[2, 0, 1].reason == "waits for its turn"
    driven.settle((1, 0, 1))
    assert (2, 1) in running(driven)
    assert (3, 1) not in running(driven)


def test_group_holds_key_until_it_finishes() -> None:
    driven = driven_with()
    node = Node("g", GroupAction(1), concurrency=Concurrency())
    plan = named("f", node, blocks=(group("g", task("a"), task("b", needs=("a",))),))
    for i in range(2):
        driven.start(plan, f"r{i}")
    for ordinal in (0, 1):
        assert [key[0] for key in driven.attempts] == [1]
        driven.settle((1, 1, ordinal))
    assert [key[0] for key in driven.attempts] == [2]


def test_reject_policy_fails_step_when_key_is_held() -> None:
    driven = driven_with()
    plan = named("f", task("a", concurrency=Concurrency(when_full="reject")))
    for i in range(2):
        driven.start(plan, f"r{i}")
    assert driven.ended == {"r1": "failed"}
    driven.settle((1, 0, 0))
    assert driven.ended["r0"] == "succeeded"


# Leaks


RUNS = 2000


def remove_finished(driven: EngineHarness) -> None:
    """Remove finished runs, so that restarts do not slow down as the store grows."""
    finished = tuple((int(run_id[1:]), 1) for run_id in driven.ended)
    driven.ended.clear()
    for run in driven.apply(RemoveRuns(finished, **driven.stamp())).result:
        assert driven.apply(SweepRun(run, 1000, **driven.stamp())).result
    driven.drain()


@pytest.mark.slow
@sizes("runs", RUNS // 5, RUNS)
def test_nothing_leaks_over_thousands_of_random_runs_with_crashes(runs: int) -> None:
    driven, rng = driven_with(6), Random(17)
    driven.check = False
    pools = (DeclaredPool("db", 2), DeclaredPool("api", 3, 100, 1000))
    a = task("a", uses=(("db", 1),))
    b = task("b", uses=(("api", 2), ("db", 1)), priority=("const", 3), retry=Retry(2, initial_ms=5))
    c = task("c", needs=("a",), concurrency=Concurrency(limit=2))
    plans = [
        named("f", a, c, resources=pools),
        named("g", b, resources=pools, concurrency=Concurrency(limit=3, when_full="cancel_running")),
    ]
    hashes = [driven.apply(RegisterPlan(encode(plan), **driven.stamp())).result for plan in plans]
    started = 0
    while started < runs or driven.engine.state.live_runs():
        if started < runs and len(driven.engine.state.live_runs()) < 20:
            started += 1
            driven.apply(StartRun(f"r{started}", rng.choice(hashes), b"{}", **driven.stamp()))
        if driven.attempts:
            driven.settle(rng.choice(sorted(driven.attempts)), rng.choice(["succeeded", "succeeded", "failed"]))
        match rng.randrange(200):
            case 0:
                driven.restart()
            case 1:
                driven.down()
                driven.register()
            case 2 | 3:
                driven.cancel(rng.choice(sorted(driven.engine.state.runs) or [1]))
            case number if number < 60:
                driven.timers(rng.randrange(1, 50))
        if rng.randrange(100) == 0:
            check(driven.engine.state)
            remove_finished(driven)
    state = driven.engine.state
    check(state)
    assert (state.pool_ledger.holders, state.keys.holders, state.flows, len(state.queue)) == ({}, {}, {}, 0)
    assert state.ledger.used("m") == 0


def test_reloaded_member_starts_same_rate_limited_steps() -> None:
    """The refill timer depends on when it was set, so it is due slightly earlier on other members."""
    driven = EngineHarness()
    driven.register()
    nodes = [task(f"n{i}", uses=(("api", 1),)) for i in range(4)]
    driven.start(flow(*nodes, resources=(DeclaredPool("api", 0, 3, 1000),)))
    assert len(driven.attempts) == 3
    driven.timers(330)
    driven.reload()
    driven.timers(4)
    assert len(driven.attempts) == 4
