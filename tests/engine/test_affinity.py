"""Affinity rules, from flow files to the members of attempts."""

from __future__ import annotations

from collections import Counter
from pathlib import Path

import pytest

from graft.engine.commands import RegisterPlan, SetStandbys, StartRun
from graft.engine.driver.environment import Capacity
from graft.errors import UsageError
from graft.plan import encode
from graft.use_cases.explanations.unschedulable import unschedulable_nodes
from graft.use_cases.repairs.selection import Selection, check_anchors
from graft_dsl import compile_text
from tests.simulators.engine.runner import check_replay, run_trial, run_world
from tests.simulators.engine.trial import draw_with_affinity
from tests.simulators.engine.world import EngineWorld
from tests.simulators.raft.bugbank.mutation import Bug, edit, planted
from tests.support.engines import EngineHarness
from tests.support.matrices import sizes

SAME, APART = "affinity = 'build'\n", "affinity.apart_from = ['build']\n"
ZONES = "for_each = [1]\naffinity.spread = 'zones'\n"


def plan(prefix="", **nodes):
    text = "".join(f"[nodes.{name.replace('__', '.nodes.')}]\nrun = 'true'\n{keys}\n" for name, keys in nodes.items())
    return compile_text(f"name = 'f'\n{prefix}\n{text}", base=Path()).plan


def cluster(members=("a1", "a2", "b1", "c1"), slots=9):
    """Return a cluster whose members are in the zone of their first letter."""
    harness = EngineHarness(slots=(("*", slots),))
    for member in members:
        harness.register(member, zone=member[0])
    return harness


def running(harness):
    return [attempt.member for attempt in harness.attempts.values()]


def finish(harness, status="succeeded"):
    """Settle the oldest attempt, evict what is finished, and return the attempt's member."""
    key, attempt = next(iter(harness.attempts.items()))
    harness.settle(key, status)
    harness.drain()
    return attempt.member


def fan_out(harness, count):
    harness.items(harness.decides[0], count)


def reason(harness, name):
    return harness.engine.state.steps[harness.key(name)].reason


@pytest.mark.parametrize(("rule", "members"), [(SAME, {"a1"}), (APART, {"a2", "b1", "c1"})])
def test_every_item_follows_the_rule_after_a_restore(rule, members):
    harness = cluster()
    harness.start(plan(build="", test=rule + "for_each = [1]"))
    assert finish(harness) == "a1"
    harness.reload()
    fan_out(harness, 8)
    assert set(running(harness)) == members


@pytest.mark.parametrize(("rule", "members"), [(SAME, ["a1"]), ("affinity.prefer = 'build'\n", ["a1", "b1"])])
def test_only_a_required_rule_waits_and_it_blocks_nothing(rule, members):
    harness = cluster(("a1", "b1", "c1"), slots=1)
    harness.start(plan(build="", one=rule, two=rule))
    finish(harness)
    assert running(harness) == members
    assert ("where `build` ran" in harness.engine.explain(harness.key("two"))) == (rule == SAME)
    harness.start(plan(other=""), "other")
    assert len(harness.attempts) == len(members) + 1


def test_preference_overrides_locality():
    harness = cluster()
    harness.start(plan(build="", test="affinity.prefer.apart_from = ['build']"))
    assert finish(harness) != finish(harness)


@pytest.mark.parametrize("rule", [APART, "affinity.prefer.apart_from = ['build']"])
def test_rules_override_cost(rule):
    harness = cluster(("a1",))
    harness.register("b1", hourly_cost=5)
    harness.start(plan(build="", test=rule))
    assert [finish(harness), finish(harness)] == ["a1", "b1"]


def test_pinned_step_is_not_starved_by_a_backlog():
    harness = cluster(("a1", "b1"), slots=1)
    harness.start(plan(build="", test=SAME))
    harness.start(plan(other="for_each = [1]"), "other")
    fan_out(harness, 50)
    for _ in range(5):
        finish(harness)
    assert harness.statuses()["test"] == "succeeded"


def test_step_waits_for_the_member_of_the_latest_attempt():
    harness = cluster(("a1", "b1"))
    harness.start(plan(build="", test=SAME))
    harness.down("a1")
    harness.register("a1")
    assert finish(harness) == "b1"
    harness.down("b1")
    assert "requires member b1, where `build` ran: b1 is down" in reason(harness, "test")
    harness.reload()
    harness.register("b1")
    assert running(harness) == ["b1"]


def test_retry_from_the_anchor_leaves_a_lost_member():
    harness = cluster(("a1", "b1"))
    harness.start(plan(build="", test=SAME))
    harness.forget(finish(harness))
    assert harness.ended == {"r": "failed"}
    harness.retry(1, 0, 0)
    assert [finish(harness), finish(harness)] == ["b1", "b1"]


def test_removal_fails_a_paused_run_only_once_it_resumes():
    harness = cluster(("a1", "b1"))
    harness.start(plan(build="", test=SAME))
    harness.down(finish(harness))
    harness.pause(1)
    harness.forget("a1")
    assert not harness.ended
    harness.unpause(1)
    assert harness.ended == {"r": "failed"}


def test_conflicting_rules_fail_and_can_be_caught():
    harness = cluster()
    rules = "affinity = { same_as = 'build', apart_from = ['pack'] }\ncatch = [{ on = ['unplaceable'], to = 'other' }]"
    harness.start(plan(build="", pack=SAME, test=rules, other=""))
    assert finish(harness) == finish(harness)
    assert list(harness.attempts) == [harness.key("other")]


@pytest.mark.parametrize("is_removed", [True, False])
def test_undo_without_its_member_can_be_resolved(is_removed):
    harness = cluster(("a1", "b1"))
    harness.start(plan(build="", mount=SAME + "undo = { run = 'true' }", test="affinity = 'mount'"))
    finish(harness)
    harness.down(finish(harness))
    if is_removed:
        harness.forget("a1")
    else:
        harness.apply(SetStandbys(("a1",), **harness.stamp()))
        assert "a1 is a standby; promote it, or cancel" in reason(harness, "test")
        harness.cancel(1)
    state = harness.engine.state
    (undo,) = (key for key, step in state.steps.items() if state.is_parked(step))
    harness.resolve(undo, had_effect=False)
    assert state.is_parked(state.steps[undo])
    harness.resolve(undo, had_effect=True)
    assert harness.ended == {"r": "failed" if is_removed else "cancelled"}


def test_check_without_its_member_leaves_the_step_to_a_user():
    harness = cluster(("a1", "b1"))
    harness.start(plan(build="", test=SAME + "effect = 'once'\ncheck = { run = 'true' }"))
    finish(harness)
    harness.forget(finish(harness, "timed_out"))
    assert harness.statuses()["test"] == "uncertain"
    harness.resolve(harness.key("test"), had_effect=True)
    assert harness.statuses()["test"] == "succeeded"


def test_single_member_is_warned_about_apart_from():
    flow, member = plan(build="", test=APART, other="affinity.prefer.apart_from = ['build']"), Capacity(())
    assert list(unschedulable_nodes(flow, [member])) == ["test"]
    assert not unschedulable_nodes(flow, [member, member])


def test_skipped_anchor_imposes_nothing():
    harness = cluster(("a1",))
    harness.start(plan("[params.go]\ntype = 'bool'", build="when = 'params.go'", test=APART))
    harness.decide(harness.decides[0], "skip")
    assert running(harness) == ["a1"]


@pytest.mark.parametrize(("members", "expected"), [(("a1",), "running"), (("a1", "b1"), "failed")])
def test_member_of_a_reused_anchor_is_not_guessed(members, expected):
    harness = cluster(members)
    hash = harness.apply(RegisterPlan(encode(plan(build="", test=SAME)), **harness.stamp())).result
    harness.apply(StartRun("r", hash, b"{}", reused=((0, b"1"),), **harness.stamp()))
    assert harness.statuses()["test"] == expected


def test_partial_run_is_pointed_to_the_first_anchor():
    flow = plan(test="affinity = 'pack'", pack=SAME, build="", other="affinity.prefer = 'pack'")
    given = {"build": 1, "pack": 1}
    check_anchors(Selection(flow, ("other",), given, (), None))
    with pytest.raises(UsageError, match="build, pack must run too"):
        check_anchors(Selection(flow, ("test",), given, (), None))


def test_upgrade_adds_and_removes_a_rule_about_an_evicted_step():
    harness = cluster(("a1",), slots=1)
    nodes = {"build": "", "busy": "", "test": "needs = ['build']\n"}
    harness.start(plan(**nodes))
    finish(harness)
    harness.upgrade(plan(**nodes | {"test": nodes["test"] + APART}))
    finish(harness)
    assert "a member other than a1" in reason(harness, "test")
    harness.upgrade(plan(**nodes))
    assert list(harness.attempts) == [harness.key("test")]


def test_each_item_of_a_group_has_its_own_anchor_and_sees_outer_ones():
    harness = cluster()
    harness.start(plan("[nodes.g]\nfor_each = [1]", build="", g__pack=APART, g__ship="affinity = 'pack'"))
    finish(harness)
    fan_out(harness, 6)
    packed = [finish(harness) for _ in range(6)]
    assert (running(harness), set(packed)) == (packed, {"a2", "b1", "c1"})


@pytest.mark.parametrize("rule", ["spread", "prefer.spread"])
@pytest.mark.parametrize("parallel", [1, 6])
def test_items_are_spread_evenly(rule, parallel):
    harness = cluster()
    harness.start(plan(copy=f"for_each = [1]\nmax_parallel = {parallel}\naffinity.{rule} = 'zones'"))
    fan_out(harness, 6)
    harness.reload()
    assert len(harness.attempts) == parallel
    assert Counter(finish(harness)[0] for _ in range(6)) == {"a": 2, "b": 2, "c": 2}


def test_group_spreads_concurrent_nodes():
    harness = cluster()
    harness.start(plan(**dict.fromkeys("xyz", "affinity = { spread = 'zones', group = 'g' }")))
    assert running(harness) == ["a1", "b1", "c1"]


def test_required_spread_waits_for_a_lost_zone_until_it_is_drained():
    harness = cluster()
    harness.start(plan(copy=ZONES))
    fan_out(harness, 3)
    harness.down("c1")
    assert "waits for c1 to come back" in harness.engine.explain((1, 1, 2))
    harness.drain_member("c1")
    assert len(harness.attempts) == 3


def test_retried_item_takes_the_remaining_zone():
    harness = cluster()
    harness.start(plan(copy=ZONES))
    fan_out(harness, 3)
    assert [finish(harness), finish(harness), finish(harness, "failed")] == ["a1", "b1", "c1"]
    harness.retry()
    assert running(harness) == ["c1"]


def test_undo_runs_in_the_zone_of_its_item():
    harness = cluster()
    harness.start(plan(copy=ZONES + "undo = { run = 'true' }", last="needs = ['copy']"))
    fan_out(harness, 3)
    zones = [finish(harness)[0] for _ in range(3)]
    finish(harness, "failed")
    assert [member[0] for member in running(harness)] == zones


@pytest.mark.parametrize(("rule", "member"), [(SAME, "a1"), ("affinity.prefer = 'build'", "b1")])
def test_required_anchor_is_undone_on_its_member(rule, member):
    harness = cluster(())
    harness.register("a1", hourly_cost=5)
    harness.start(plan(build="undo = { run = 'true' }", test=rule))
    finish(harness)
    harness.register("b1")
    harness.reload()
    finish(harness, "failed")
    assert running(harness) == [member]


def test_check_follows_the_rule_of_its_step():
    harness = cluster()
    harness.start(plan(build="", test=APART + "effect = 'once'\ncheck = { run = 'true' }"))
    built = finish(harness)
    finish(harness, "timed_out")
    assert finish(harness) != built


@sizes("seeds", 25, 100)
def test_generated_plans_keep_the_rules_under_faults(seeds):
    checked = Counter()
    for seed in range(seeds):
        world = EngineWorld(draw_with_affinity(seed))
        run_world(world)
        check_replay(world)
        checked += world.affinity.checked
    assert min(checked[kind] for kind in ("same_as", "apart_from", "spread")) >= seeds // 10


@pytest.mark.parametrize(
    ("target", "old", "new", "check"),
    [
        ("affinity:_constraint", "Constraint(rule.kind, anchor.ran_on, rule.target)", "None", "observe"),
        ("placement:Placement.least_used", "== least", "<= least + 1", "_check_spread"),
        ("affinity:unbind", "_count(s, step.affinity, -1)", "pass", "check_spread"),
    ],
)
def test_simulator_finds_a_planted_bug(target, old, new, check):
    with planted(Bug("affinity", target, "", (edit(f"engine.scheduler.{target}", old, new),))):
        assert any(check in run_trial(draw_with_affinity(seed)).rule for seed in range(200))
