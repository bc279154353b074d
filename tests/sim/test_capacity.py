"""Capacity simulation: recorded workloads replayed on the real scheduler."""

from __future__ import annotations

from collections.abc import Mapping

from graft.plan import plan_hash
from graft.sim.capacity import CapacityResult, CapacitySimulation, WorkloadAttempt, WorkloadRun, WorkloadStep
from graft.sim.flow.cluster import ClusterSetup
from graft_dsl import compile_text


def simulate_runs(
    text: str, steps: Mapping[str, WorkloadStep], *, runs: int = 10, every: int = 0, members: int = 1, slots: int = 2
) -> CapacityResult:
    """Simulate `runs` runs of a flow, started `every` ms apart."""
    plan = compile_text(text).plan
    hash = plan_hash(plan)
    work = [WorkloadRun(f"r{number}", hash, 1000 + number * every, 9000, steps=steps) for number in range(runs)]
    setup = ClusterSetup(tuple("abcdefgh"[:members]), (("*", 100), ("run", slots)))
    return CapacitySimulation({hash: plan}, work, setup).simulate()


SECOND = WorkloadStep("succeeded", 1000, (WorkloadAttempt(1000),))
ONE = "[nodes.a]\nrun = 'a'"


def test_more_slots_or_members_reduce_makespan() -> None:
    few = simulate_runs(ONE, {"a": SECOND})
    assert (few.makespan, sorted(few.waits)) == (5000, [0, 0, 1000, 1000, 2000, 2000, 3000, 3000, 4000, 4000])
    assert (few.busy, few.unfinished, few.refused) == ({"run": 10_000}, 0, 0)
    assert simulate_runs(ONE, {"a": SECOND}, slots=5).makespan == 2000
    assert simulate_runs(ONE, {"a": SECOND}, members=5).makespan == 1000


def test_arrival_times_are_preserved() -> None:
    result = simulate_runs(ONE, {"a": SECOND}, every=600)
    assert (result.makespan, max(result.waits)) == (9 * 600 + 1000, 0)
    assert set(result.took) == {1000}


def test_pools_and_concurrency_limits_are_enforced() -> None:
    pool = "[resources]\ndb = 1\n[nodes.a]\nrun = 'a'\nuses = { db = 1 }"
    assert simulate_runs(pool, {"a": SECOND}, slots=50).makespan == 10_000
    limited = f"concurrency = {{ limit = 2 }}\n{ONE}"
    assert simulate_runs(limited, {"a": SECOND}, slots=50).makespan == 5000
    full = f"concurrency = {{ limit = 2, when_full = 'reject' }}\n{ONE}"
    assert simulate_runs(full, {"a": SECOND}, slots=50).refused == 8


def test_priority_applies_to_conditional_steps() -> None:
    text = """
    [nodes.low]
    run = "low"
    [nodes.high]
    when = "params.x"
    run = "high"
    priority = 50
    [params.x]
    default = true
    """
    both = {"low": WorkloadStep("succeeded", 0, (WorkloadAttempt(3000),)), "high": SECOND}
    assert simulate_runs(text, both, runs=3, slots=1).took == simulate_runs(text, both, runs=3, slots=1).took
    first = simulate_runs(text, both, runs=4, slots=1)
    assert sum(first.waits[:5]) == sum(range(5)) * 1000 + 2000 * 4, "the first slot goes to who is there, then `high`"


def test_run_follows_its_recorded_path() -> None:
    flow = """
    [nodes.list]
    value = ["eu", "us"]
    [nodes.pick]
    for_each = "${ list.out }"
    each_key = "${ item }"
    run = "pick"
    [nodes.rest]
    needs = ["pick"]
    sleep = "1h"
    [nodes.poll]
    needs = ["rest"]
    run = "poll"
    repeat = { until = "poll.out == 'x'", max = 9 }
    [nodes.never]
    when = "len(list.out) > 5"
    run = "never"
    [nodes.ask]
    needs = ["poll"]
    wait = "approval"
    [nodes.last]
    needs = ["ask"]
    run = "last"
    retry = { attempts = 3, initial = "1m" }
    """
    failed = WorkloadAttempt(100, "failed", "exit.1", waits_ms=700)
    steps = {
        "pick": WorkloadStep("succeeded", inside=("eu", "us")),
        "pick[eu]": SECOND,
        "pick[us]": WorkloadStep("succeeded", 0, (WorkloadAttempt(2000),)),
        "rest": WorkloadStep("succeeded", 5000),
        "poll": WorkloadStep("succeeded", inside=("0", "1", "2")),
        **{f"poll[{number}]": SECOND for number in range(3)},
        "never": WorkloadStep("skipped"),
        "ask": WorkloadStep("succeeded", 4000),
        "last": WorkloadStep("succeeded", 0, (failed, WorkloadAttempt(100))),
    }
    result = simulate_runs(flow, steps, runs=1)
    assert result.makespan == 2000 + 5000 + 3000 + 4000 + 100 + 700 + 100
    assert (len(result.waits), result.unfinished) == (7, 0)


def test_cancelled_step_finishes_when_the_simulation_is_idle() -> None:
    result = simulate_runs(ONE, {"a": WorkloadStep("cancelled", 0, (WorkloadAttempt(None, "cancelled"),))}, runs=1)
    assert (result.makespan, result.unfinished) == (0, 0)


PARKS = f"{ONE}\nretry = {{ attempts = 1, then = 'pause' }}"
GIVES_UP = WorkloadAttempt(1000, "failed", "exit.1", waits_ms=5000)


def test_manual_resolution_keeps_its_recorded_delay() -> None:
    did = simulate_runs(PARKS, {"a": WorkloadStep("succeeded", 6000, (GIVES_UP,))}, runs=1)
    assert (did.took, did.busy) == ([6000], {"run": 1000})
    again = simulate_runs(PARKS, {"a": WorkloadStep("succeeded", 7000, (GIVES_UP, WorkloadAttempt(1000)))}, runs=1)
    assert (again.took, again.busy) == ([7000], {"run": 2000})


def test_unfinished_run_counts_towards_busy_time() -> None:
    result = simulate_runs(PARKS, {"a": WorkloadStep("waiting", 0, (GIVES_UP,))}, runs=1)
    assert (result.unfinished, result.makespan, result.busy) == (1, 1000, {"run": 1000})


def test_uncertain_step_without_a_recorded_check_keeps_its_delay() -> None:
    flow = f"{ONE}\neffect = 'once'\ncheck = {{ run = 'look' }}"
    killed = WorkloadAttempt(1000, "timed_out", "timeout", waits_ms=5000)
    assert simulate_runs(flow, {"a": WorkloadStep("succeeded", 6000, (killed,))}, runs=1).took == [6000]
