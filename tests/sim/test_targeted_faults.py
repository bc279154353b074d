"""The faults `cancel` and `late_error`: what they find, what they must accept, and when they are injected."""

import shutil
import sys
from pathlib import Path

import pytest
from attrs import evolve

from graft.sim.flow.advice_rules import rank_advice
from graft.sim.flow.exploration import explore, named_trial
from graft.sim.flow.sweep import FlowSweep, run_sweep
from graft.sim.in_process import hash_seeds
from graft.sim.tiers import TIERS
from graft.testing import simulate
from graft.testing.simulation import TestedFlow

DAG = """
[nodes.book]
run = "book"
undo = { run = "unbook" }
[nodes.review]
needs = ["book"]
wait = "approval"
ask = "Ship it?"
[nodes.pack]
needs = ["review"]
run = "pack"
for_each = [1, 2, 3, 4]
max_parallel = 1
[finally.unlock]
run = "unlock"
"""


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    shutil.copy(Path(__file__).with_name("interrupted_flows.py"), tmp_path / "flows.py")
    (tmp_path / "flow.toml").write_text(DAG)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("GRAFT_SIM_CONFINE", "0")
    monkeypatch.setattr(sys, "path", list(sys.path))
    monkeypatch.setattr(hash_seeds, "HASH_SEEDS", ())
    yield
    sys.modules.pop("flows", None)


def prepare(name, *faults, tier=None, real=False):
    flow = name if name.endswith(".toml") else f"flows.py:{name}"
    return TestedFlow.of(flow, 1, faults, tier, real=real).simulator


def inject(simulator, *names):
    result = simulator.replay(named_trial(simulator, names))
    assert set(result.struck) == set(names)
    return result


def targeted(simulator):
    return {trial.names[-1]: simulator.replay(trial) for trial in simulator.targeted_trials}


def texts(result):
    return [line.text for line in result.story]


def test_a_default_sweep_finds_an_error_after_the_effect():
    with pytest.raises(AssertionError) as raised:
        simulate("flows.py:reserves_outside", seeds=1, members=1).play()
    assert "`reserve` will take effect, and then fail" in str(raised.value)
    assert "call it inside the `try`" in str(raised.value)
    assert "--seed 0 --only reserve:late_error" in str(raised.value)


TEARDOWN = """
[sim]
invariant = [{ %s = "count('delete') > 0" }]
[nodes.create]
run = "create"
"""


@pytest.mark.parametrize(("kind", "fault"), [("at_end", "late_error"), ("eventually", "step_error")])
def test_a_dag_is_advised_to_clean_up_in_its_own_terms(kind, fault):
    def sweep(cleanup):
        Path("flow.toml").write_text(TEARDOWN % kind + cleanup)
        simulate("flow.toml", seeds=10, members=1, faults=[fault]).play()

    with pytest.raises(AssertionError) as raised:
        sweep("[nodes.delete]\nneeds = ['create']\nrun = 'delete'")
    assert "clean up in a `finally` step (`[finally.NAME]` in TOML)" in str(raised.value)
    assert "`try`" not in str(raised.value)
    sweep("[finally.delete]\nrun = 'delete'\n[sim.mock.delete]\nfails = { late_error = 0, step_error = 0 }")


@pytest.mark.parametrize(
    ("tier", "real"), [("core", False), pytest.param("full", False, marks=pytest.mark.release), ("full", True)]
)
def test_the_faults_strike_on_the_intended_side_of_the_effect(tier, real):
    simulator = prepare("reserves_outside", "cancel", "late_error", tier=tier, real=real)
    for name, status, has_effect in [
        ("reserve:cancel", "cancelled", False),
        ("reserve:cancel@end", "cancelled", True),
        ("reserve:late_error", "failed", True),
    ]:
        result = inject(simulator, name)
        assert (result.status, "`reserve` takes effect" in texts(result)) == (status, has_effect)
        assert [finding.rule for finding in result.findings] == ["at_end"] * has_effect
        assert ("reserve" in result.coverage.real) == (real and has_effect)


@pytest.mark.parametrize("real", [False, pytest.param(True, marks=pytest.mark.release)])
def test_a_shielded_step_finishes_after_the_cancellation(real):
    simulator = prepare("reserves_inside", "cancel", real=real)
    for name in ("release:cancel", "release:cancel@end"):
        assert "`release` succeeds" in texts(inject(simulator, name))


@pytest.mark.parametrize("name", ["reserves_inside", "undoes", "undoes_after_a_timeout"])
def test_correct_cleanup_is_accepted(name):
    results = targeted(prepare(name, "cancel", "late_error"))
    assert "reserve:cancel@end" in results
    assert [result.findings for result in results.values() if result.findings] == []


def test_a_task_with_an_undo_fails_late_only_by_its_timeout():
    assert targeted(prepare("undoes")) == {}
    result = targeted(prepare("undoes_after_a_timeout"))["reserve:late_error"]
    assert "`reserve.undo` takes effect" in texts(result)


def test_a_mock_can_rule_a_late_error_out():
    assert list(targeted(prepare("reserves_atomically"))) == ["release:late_error"]


def test_the_retries_after_a_late_error_fail_without_an_effect():
    story = texts(inject(prepare("retries"), "reserve:late_error"))
    assert story.count("`reserve` takes effect") == 1
    assert story.count("`reserve` fails: python.RuntimeError") == 3


def test_a_cancellation_reaches_every_kind_of_await():
    results = targeted(prepare("awaits_everything", "cancel"))
    own = {name: result.status for name, result in results.items() if not name.startswith("desk.1:")}
    assert own == dict.fromkeys(
        ["quote:cancel@end", "sleep:cancel", "go:cancel", "request_book:cancel", "quote:cancel"], "cancelled"
    )
    result = results["desk.1:reserve:cancel@end"]
    assert (result.status, result.others[0].status) == ("failed", "cancelled")


@pytest.mark.parametrize("tier", TIERS)
def test_a_cancelled_dag_runs_its_undos_and_finally(tier):
    result = inject(prepare("flow.toml", "cancel", tier=tier), "review:cancel")
    assert (result.status, result.findings) == ("cancelled", ())
    assert result.course.steps == ("book", "book.undo", "unlock")


@pytest.mark.parametrize("is_named", [False, True])
def test_an_effect_that_a_cancellation_leaves_is_a_finding_only_if_it_is_named(is_named):
    Path("flow.toml").write_text(DAG.replace('run = "pack"', 'run = "pack"\neffect = "once"'))
    result = inject(prepare("flow.toml", "cancel" if is_named else "crash"), "pack[0]:cancel@end")
    text = "the run was cancelled and compensated, but the effect of `pack` remains"
    assert [finding.text for finding in result.findings] == [text] * is_named
    assert any(symptom.step == text for symptom in result.symptoms) != is_named


def test_only_the_first_and_the_last_item_of_a_map_are_targets():
    names = [trial.names[0] for trial in prepare("flow.toml").targeted_trials]
    assert names == ["book:late_error", "pack[0]:late_error", "unlock:late_error", "pack[3]:late_error"]


def test_targeted_runs_come_in_addition_to_the_seeds():
    simulator = prepare("flow.toml")
    sweep = FlowSweep()
    for result in run_sweep(simulator, range(2), 1):
        sweep.add(result)
        assert ("late_error" in result.fired) == result.trial.is_additional
    assert (sweep.seeds, sweep.runs) == (2, 4)


def test_a_named_fault_joins_those_of_the_seeds_and_is_reproducible():
    simulator = prepare("flow.toml", "cancel", "crash")
    results = map(simulator.run_seed, range(40))
    result = next(result for result in results if {"cancel", "crash"} <= result.fired.keys())
    again = simulator.run_seed(result.trial.seed, frozenset(result.trial.names))
    assert again.trace_hash == result.trace_hash


@pytest.mark.release
def test_exploration_cancels_only_if_asked_and_then_in_pairs_too():
    def struck(*faults):
        return {result.struck for result in explore(prepare("undoes_after_a_timeout", *faults), {}, 1)}

    default = struck("steps")
    assert ("reserve:late_error",) in default
    assert not any("cancel" in name for names in default for name in names)
    assert any(len(names) == 2 and "reserve:cancel@end" in names for names in struck("cancel", "lost_reply"))


def test_an_unnamed_cancellation_gives_a_tip_and_is_hidden_from_the_test():
    claimed = []
    simulator = evolve(prepare("assumes_an_end", real=True), assertion=claimed.append)
    sweep = FlowSweep()
    sweep.add(simulator.replay(simulator.targeted_trials[0]))
    assert (dict(sweep.additional), sweep.findings, claimed) == ({"cancelled": 1}, {}, [])
    assert "run.status == 'cancelled'" in sweep.seen
    (tip,) = [
        advice for advice in rank_advice(simulator, sweep, lambda run: run.struck[0]) if advice.rule == "assumption"
    ]
    assert "1 / count('quote') == 1" in tip.message
    assert "--faults cancel" in tip.fix
    assert (tip.is_warning, tip.command) == (False, "sleep:cancel")


def test_a_named_cancellation_is_given_to_the_test():
    statuses = set()
    simulate("flows.py:undoes", seeds=6, members=1, faults=["cancel"]).play(lambda run: statuses.add(run.status))
    assert "cancelled" in statuses


@pytest.mark.release
def test_cooperating_runs_with_real_tasks():
    results = targeted(prepare("awaits_everything", real=True))
    assert not any(result.findings for result in results.values())
    assert not any(name.startswith("desk.1:") and "cancel" in name for name in results)
    failed = results["desk.1:reserve:late_error"]
    assert (failed.status, failed.others[0].status, failed.coverage.real) == ("failed", "failed", {"quote", "reserve"})
    assert results["request_book:cancel"].status == "cancelled"
