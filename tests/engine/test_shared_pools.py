"""Pools that the flows of a namespace share."""

import pytest
from attrs import evolve

from graft.engine.commands import DropPlans
from graft.errors import InvalidFlow
from graft.plan import DeclaredPool, ErrorRecord
from graft_dsl import compile_text
from tests.support.engines import EngineHarness

STEP = "run = 'true'\nuses = { api = 1 }\n"


def plan_of(name, pool="limit = 1, shared = true", steps=1, rest=""):
    nodes = "".join(f"[nodes.n{number}]\n{STEP}" for number in range(steps))
    plan = compile_text(f"name = '{name}'\n[resources]\napi = {{ {pool} }}\n{nodes}{rest}", filename="flow.toml").plan
    # Without outputs to evaluate, a run ends with its last step.
    return evolve(plan, blocks=(evolve(plan.root, outputs=None),))


@pytest.fixture
def engine():
    harness = EngineHarness()
    harness.register()
    return harness


def running(engine):
    return sorted(run for run, _, _ in engine.attempts)


def limits(engine):
    return {name: (pool.limit, pool.count, pool.per_ms) for name, pool in engine.engine.state.pools.items()}


def test_only_flows_that_opt_in_share_a_pool_and_only_within_their_namespace(engine):
    engine.configure(pools=(DeclaredPool("api", 5),))
    engine.start(plan_of("a"), "a")
    engine.start(plan_of("b"), "b")
    engine.start(plan_of("c", "limit = 1"), "c")
    engine.start(evolve(plan_of("a"), namespace="team"), "team^a")
    assert running(engine) == [1, 3, 4]
    assert limits(engine).keys() == {"cluster.api", "shared.api", "c/api", "team^shared.api"}


def test_the_lowest_limit_applies_while_its_run_is_unfinished(engine):
    engine.start(plan_of("wide", "limit = 2, shared = true", steps=6), "wide")
    engine.start(plan_of("narrow"), "narrow")
    engine.reload()
    engine.settle(min(engine.attempts))
    assert running(engine) == [1]
    while running(engine) == [1]:
        engine.settle(min(engine.attempts))
    assert running(engine) == [2]
    engine.settle(min(engine.attempts))
    assert running(engine) == [1, 1]


def test_the_limit_and_the_slowest_rate_may_come_from_different_flows(engine):
    engine.start(plan_of("a", "limit = 4, rate = '2/s', shared = true"), "a")
    engine.start(plan_of("b", "rate = '60/m', shared = true"), "b")
    assert limits(engine) == {"shared.api": (4, 60, 60_000)}


def test_a_pool_is_dropped_with_its_last_run_and_returns_with_a_retry(engine):
    engine.start(plan_of("a"))
    engine.apply(DropPlans((), engine.engine.state.meta.next_run, ("shared.api",), **engine.stamp()))
    assert limits(engine) == {"shared.api": (1, 0, 0)}
    engine.settle(min(engine.attempts), "failed", ErrorRecord("exit.1", "no"))
    assert limits(engine) == {}
    engine.retry()
    assert limits(engine) == {"shared.api": (1, 0, 0)}


def test_a_rate_limit_outlasts_its_runs(engine):
    engine.start(plan_of("a", "rate = '1/m', shared = true"), "a")
    engine.settle(min(engine.attempts))
    engine.start(plan_of("b", "rate = '1/m', shared = true"), "b")
    assert running(engine) == []
    engine.timers(60_000)
    assert running(engine) == [2]


def test_an_upgrade_replaces_the_declaration_of_a_run(engine):
    engine.start(plan_of("a", steps=3))
    assert engine.upgrade(plan_of("a", "limit = 2, shared = true", steps=3)).refused is None
    assert running(engine) == [1, 1]


def test_a_hook_obeys_the_limit_of_its_flow(engine):
    engine.start(plan_of("a", rest=f"[on.success]\n{STEP}"), "a")
    engine.start(plan_of("b", "limit = 5, shared = true", steps=2), "b")
    engine.settle(min(engine.attempts))
    assert engine.ended == {"a": "succeeded"}
    assert limits(engine) == {"shared.api": (1, 0, 0)}


@pytest.mark.parametrize(
    ("pool", "message"), [("shared = true", "has no `limit` or `rate`"), ("limit = 1, shared = 'yes'", "shared")]
)
def test_an_invalid_declaration_is_refused(pool, message):
    with pytest.raises(InvalidFlow) as caught:
        plan_of("a", pool)
    assert message in caught.value.diagnostics[0].message
