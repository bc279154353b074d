"""The slots of a trigger on several flows."""

from collections import Counter

import pytest
from attrs import evolve

from graft.engine import commands as c
from graft.engine.records import FROM_START, ReleaseFlow
from graft.engine.replay_rules import PARTIAL_TRIGGER_RULES
from graft.plan import encode
from graft.plan.apps import app_base
from graft.plan.deployment import DeclaredTrigger, encode_trigger
from tests.simulators.engine.joins import TRIGGER, JoinHarness, Trial, plan_named
from tests.simulators.engine.late_trials import LateJoinTrial
from tests.support.operation_counts import count_operations


@pytest.fixture
def harness():
    harness = JoinHarness()
    harness.deploy()
    return harness


@pytest.mark.parametrize("seeds", [range(8), pytest.param(range(8, 300), marks=pytest.mark.release)], ids=str)
def test_random_histories_agree_with_the_model(seeds):
    seen = sum((Trial(seed).run() for seed in seeds), Counter())
    assert seen.keys() == {"fired", "blocked", "stale", "fill", "retry", "removed", "pinned"}


def cost_of_a_run(waiting):
    harness = JoinHarness(check=False)
    harness.deploy()
    for day in range(waiting):
        harness.finish(harness.begin("orders", str(day)))
        if day % 2:  # Half of the values wait for the leader instead of for a flow.
            harness.finish(harness.begin("clicks", str(day)))
        if day % 50 == 49 or day == waiting - 1:
            harness.stored.update({change[:2]: change[2] for change in harness.engine.drain()})
            harness.last_events.clear()
    with count_operations() as counts:
        harness.finish(harness.begin("clicks", "0"))
    assert len(harness.engine.state.completions) == waiting // 2 + 1
    return counts


@pytest.mark.parametrize("waiting", [200, pytest.param(10_000, marks=pytest.mark.release)])
def test_an_upstream_run_costs_the_same_however_many_values_wait(waiting):
    assert cost_of_a_run(waiting) == cost_of_a_run(10)


@pytest.mark.parametrize("seeds", [range(4), pytest.param(range(4, 200), marks=pytest.mark.release)], ids=str)
def test_a_late_hook_reports_the_values_that_stay_incomplete(seeds):
    seen = sum((LateJoinTrial(seed).run() for seed in seeds), Counter())
    assert seen.keys() >= {"late value", "late run", "joint alert", "fired", "retry", "removed"}


@pytest.mark.parametrize("has_fired_before", [False, True])
@pytest.mark.parametrize("outcome", ["pending", "failed", "ignored", "started"])
def test_a_late_hook_reports_a_complete_value_that_has_no_run(outcome, has_fired_before):
    trial = LateJoinTrial(0)
    harness = trial.harness
    state = harness.engine.state
    for name in ("orders", "clicks"):
        harness.finish(harness.begin(name, "mon"))
    if has_fired_before:
        harness.apply(harness.firing(*state.completions))
        harness.finish(state.meta.next_run - 1)
        harness.finish(harness.begin("clicks", "mon"))
    if outcome != "pending":
        assert harness.apply(harness.firing(*state.completions, outcome)).refused is None
    if outcome == "started":
        harness.finish(state.meta.next_run - 1)
    is_late = outcome in ("pending", "failed")
    if is_late:
        harness.lateness.expect_value("report", "day=mon, shop=a", harness.wall, trial.AFTER_MS)
    harness.timers(trial.AFTER_MS)
    assert len(state.live_hooks) == is_late


def test_a_run_follows_the_params_that_an_upgrade_gives_it(harness):
    runs = [harness.begin(name, day) for name, day in [("clicks", "mon"), ("clicks", "tue"), ("orders", "mon")]]
    for run in runs:
        harness.finish(run)
    plan = harness.apply(c.RegisterPlan(encode(evolve(plan_named("orders"), doc="new")))).result
    upgrade = c.UpgradeRun(runs[2], plan, 1, b'{"day":"tue"}', from_step=FROM_START)
    assert harness.apply(upgrade).refused is None
    harness.finish(runs[2])
    assert {label: value.status for label, value in harness.values().items()} == {
        "day=mon": "waiting",
        "day=tue": "pending",
    }


def test_stored_runs_on_the_shelf_keep_their_slots_empty():
    harness = JoinHarness()
    delayed = harness.begin("orders", "mon", delay_ms=10**9, base=app_base("shop", "A"))
    harness.apply(c.ShelveRuns((delayed,)))
    harness.drain()
    assert delayed not in harness.engine.state.runs
    harness.deploy()
    harness.apply(c.FillSlots(TRIGGER, harness.engine.state.triggers[TRIGGER].slots, (delayed,), 0))
    for name in ("orders", "clicks"):
        harness.finish(harness.begin(name, "mon"))
    assert harness.values()["day=mon"].missing == ["orders"]


@pytest.mark.parametrize(("rules", "events"), [(PARTIAL_TRIGGER_RULES - 1, 1), (PARTIAL_TRIGGER_RULES, 0)])
def test_a_partial_run_fires_an_ordinary_trigger_only_under_earlier_rules(rules, events):
    harness = JoinHarness(rules=rules)
    rule = encode_trigger(DeclaredTrigger("flow", "flow", "orders", statuses=("succeeded",)))
    harness.apply(c.DeployFlow(harness.plans["report"], triggers=(rule,)))
    harness.finish(harness.begin("orders", "mon", is_partial=True))
    assert len(harness.engine.state.completions) == events


def test_only_a_join_needs_the_new_cluster_version():
    for kind, version in (("flow", 1), ("join", 20)):
        rules = (encode_trigger(DeclaredTrigger("flow", kind, "orders")),)
        assert b"match" not in rules[0], "the rule of an unchanged flow must keep its bytes"
        assert c.needed_version(c.DeployFlow("00", triggers=rules)) == version
        assert c.needed_version(c.RegisterRelease("app", "A", (ReleaseFlow("00", (), rules),))) == version
