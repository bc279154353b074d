"""Region loss and failover in the Raft, engine and flow simulators, and planted bugs that their checks must find."""

from collections import Counter

import pytest
from attrs import evolve

from graft.errors import UsageError
from graft.plan.sim_settings import REGION_FAULTS
from graft.sim.faults import Fault
from graft.sim.flow.sweep import FlowSimulator
from graft.sim.flow.world import FlowTrial
from graft.sim.tiers import make_tier
from graft_dsl import compile_text
from tests.simulators.engine import regions as engine_regions
from tests.simulators.engine.runner import run_trial
from tests.simulators.raft.bugbank.mutation import edit, planted, synthetic
from tests.simulators.raft.faults import SECOND, loads
from tests.simulators.raft.phases import run
from tests.simulators.raft.recovery_check import Burst
from tests.simulators.raft.region_plans import draw_regional
from tests.simulators.raft.sweep import run_seeds
from tests.simulators.raft.world import World
from tests.support.matrices import release_unless, sizes

NO_HOLD = ("engine.steps:_join_queue", "hold_suspect(s, step)", "pass")
ORDER = """
[nodes.prepare]
run = "./prepare"
[nodes.pay]
needs = ["prepare"]
run = "./pay"
effect = "once"
"""


def bug(target, old, new):
    return planted(synthetic("region", "", edit(target, old, new)))


# Raft


def test_a_commit_needs_a_wide_area_round_trip():
    world = World(draw_regional(0))
    burst = Burst(world, 0)
    burst.run(world.elect(), None)
    assert not burst.refused
    assert burst.took_us >= 80_000


@pytest.mark.parametrize("region", release_unless(range(3), lambda region: region == 0))
def test_five_voters_survive_the_loss_of_any_region(region):
    summary = run_seeds(range(2 * region, 30, 6), draw_regional)
    assert (summary.failures, summary.fired["region.loss"]) == ([], 5)


@pytest.mark.release
def test_a_majority_in_one_region_does_not_survive_its_loss():
    plan = evolve(draw_regional(0), regions="AAABC", faults=(Fault("region.loss", SECOND),))
    assert run(loads(plan.dumps())).rule == "liveness"


def test_the_leader_moves_to_the_preferred_region_once():
    plans = [evolve(draw_regional(0), preferred=region, faults=()) for region in "EWC"]
    assert sorted(run(plan).fired.get("preference.done", 0) for plan in plans) == [0, 1, 1]


@pytest.mark.release
def test_the_old_primary_can_be_destroyed_after_a_planned_failover():
    summary = run_seeds(range(1, 24, 2), draw_regional)
    assert summary.failures == []
    assert summary.fired["region.failover"] > summary.fired["region.loss"] > 0


@pytest.mark.parametrize(
    ("change", "first", "rule"),
    [
        (("raft.quorum:majority_value", "[count // 2]", "[1]"), 0, "S6"),
        (("member.cluster.failover:next_action", "not member.is_settled", "False"), 1, "liveness"),
    ],
    ids=["commit within one region", "done during the joint configuration"],
)
@pytest.mark.slow
def test_planted_raft_bugs_are_found(change, first, rule):
    with bug(*change):
        assert any(run(draw_regional(seed)).rule == rule for seed in range(first, 60, 2))


# Engine


@pytest.mark.slow
@sizes("seeds", 20, 60)
def test_generated_plans_survive_region_faults(seeds):
    fired = Counter()
    for seed in (*range(seeds), 363, 686):  # the last two fail over with evicted scopes
        result = run_trial(engine_regions.draw_regional(seed))
        assert not result.rule, f"python -m tests.simulators --engine --regions --shrink {seed}\n{result.text}"
        fired += result.fired
    assert fired.keys() >= {*engine_regions.INJECTORS, "lost_effects"}


@pytest.mark.parametrize(
    ("change", "message"),
    [
        (NO_HOLD, "repeats an effect"),
        pytest.param(
            ("engine.hooks:_inherit", "suspects.is_suspect(s, caller)", "False"),
            "repeats an effect",
            marks=pytest.mark.release,
        ),
        (("engine.suspicion:suspect_run", "failovers << suspects.FAILOVER_SHIFT", "1"), "does not fence"),
        (("engine.failover:_record_failover", "sorted(s.schedules.items())", "()"), "is not paused"),
        (("engine.members:set_standbys", "member.id in command.standbys", "False"), "runs on a standby"),
    ],
    ids=["later steps", "hooks", "tokens", "schedules", "standbys"],
)
@pytest.mark.release
def test_planted_engine_bugs_are_found(change, message):
    with bug(*change):
        assert any(message in run_trial(engine_regions.draw_regional(seed)).text for seed in range(500))


# Flows


def simulator(text, *faults, members=None, tier="core", unattended=False):
    compiled = compile_text(f"graft = 1\nname = 'f'\n{text}", filename="flow.toml")
    simulation = compiled.simulation.with_overrides(members, faults, unattended=unattended)
    return FlowSimulator.of(compiled.plan, simulation, make_tier(tier))


def inject(text, kind, *, seconds=2, start=0, **options):
    result = simulator(text, kind, **options).replay(FlowTrial(0, (Fault(kind, 0, seconds * SECOND, 0, "1", start),)))
    assert result.fired[kind] == 1
    return result


def rules(result):
    return [finding.rule for finding in result.findings]


def test_region_faults_are_opt_in():
    default = simulator(ORDER)
    assert REGION_FAULTS.keys().isdisjoint(default.kinds)
    assert default.scenario.cluster.members == ("a", "b", "c")


@pytest.mark.slow
def test_region_faults_combine_with_others():
    flow = simulator(ORDER, "regions", "crash", "partition")
    results = [flow.run_seed(seed) for seed in range(15)]
    assert {(result.status, result.findings) for result in results} == {("succeeded", ())}
    assert {kind for result in results for kind in result.fired} == set(flow.kinds)


def test_a_run_finishes_while_a_region_is_down():
    result = inject(ORDER, "region_loss", seconds=600, start=1, members=5)
    assert (result.status, rules(result)) == ("succeeded", [])
    assert result.story[-1].at_us < 60 * SECOND


def test_a_planned_failover_lets_running_steps_finish():
    text = f"{ORDER}[sim.mock.pay]\nlatency = '5s'"
    result = inject(text, "failover", start=4, unattended=True)
    assert (result.status, rules(result), result.repeated) == ("succeeded", [], ())
    with bug("member.cluster.failover:_wait_until_idle", "if member.attempts", "if False"):
        assert rules(inject(text, "failover", start=4, unattended=True)) == ["no_end"]


@pytest.mark.parametrize("members", [1, 3])
def test_a_forced_failover_repeats_ordinary_steps_but_not_once_steps(members):
    text = f"{ORDER}[sim.mock.prepare]\nlatency = '1s'"
    result = inject(text, "forced_failover", members=members)
    assert (result.status, rules(result), result.repeated, result.helped) == ("succeeded", [], ("prepare",), ("pay",))
    with bug(*NO_HOLD):
        assert rules(inject(text, "forced_failover", members=members)) == ["once"]


def test_a_check_replaces_the_operator_after_a_forced_failover():
    assert rules(inject(ORDER, "forced_failover", unattended=True)) == ["no_end"]
    assert rules(inject(f"{ORDER}check.run = './paid'", "forced_failover", unattended=True)) == []


def test_operators_resolve_any_number_of_suspect_steps():
    result = inject(f"{ORDER}for_each = {list(range(25))}", "forced_failover", members=1)
    assert (result.status, rules(result), len(result.helped)) == ("succeeded", [], 25)


def test_a_run_that_the_old_primary_compensated_does_not_succeed():
    text = f"{ORDER}undo.run = './refund'\n[nodes.ship]\nneeds = ['pay']\nrun = 's'\n[sim.mock.ship]\nlatency = '1s'"
    flow, failover = simulator(text, "forced_failover"), Fault("forced_failover", 300_000, 2 * SECOND, 0, "1", 7)
    assert flow.replay(FlowTrial(0, (failover,))).status == "succeeded"
    result = flow.replay(FlowTrial(0, (failover, Fault("step_error", name="2", step="ship", times=1))))
    assert (result.status, rules(result)) == ("cancelled", [])


def test_a_lost_approval_is_given_again():
    result = inject("[nodes.ok]\nwait = 'approval'\n[sim.mock.ok]\nlatency = '1s'", "forced_failover")
    assert (result.status, rules(result)) == ("succeeded", [])
    assert sum("approves" in line.text for line in result.story) == 2


@pytest.mark.parametrize(("options", "message"), [({"members": 2}, "at least 3"), ({"tier": "full"}, "full tier")])
def test_unsupported_clusters_are_rejected(options, message):
    with pytest.raises(UsageError, match=message):
        simulator(ORDER, "regions", **options)
