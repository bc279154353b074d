"""A step that kills its members does not cost the cluster its quorum."""

from collections import Counter
from pathlib import Path

import pytest
from attrs import evolve

from graft.engine.commands import SetVoters
from graft.engine.scheduler import placement, quorum
from graft.engine.scheduler.quorum import WAIT_MS
from graft_dsl import compile_text
from tests.simulators.engine.runner import run_trial
from tests.simulators.engine.trial import draw, draw_with_affinity
from tests.support.engines import EngineHarness
from tests.support.matrices import sizes

KEY = (1, 0, 0)


def kill_two_members(keys="", flow="", voters="abc"):
    """Return a cluster whose only step has lost a, which is back, and then b."""
    harness = EngineHarness(slots=(("*", 1),))
    for member in "abc":
        harness.register(member)
    harness.apply(SetVoters(tuple(voters)))
    harness.start(compile_text(f"name = 'f'\n{flow}\nnodes.load = {{ run = 'true' {keys} }}", base=Path()).plan)
    harness.down("a")
    assert member_of(harness) == "b"  # One loss is no evidence.
    harness.register("a")
    harness.down("b")
    return harness


def member_of(harness):
    return harness.engine.state.steps[KEY].member


def test_the_step_waits_until_the_voter_is_back():
    harness = kill_two_members()
    assert "the step may be the cause" in harness.last_events[KEY][1]
    harness.reload()
    assert harness.engine.explain(KEY) == "it may have killed its members, so it waits briefly for b to come back"
    harness.register("b")
    assert member_of(harness)


def test_a_member_without_a_vote_takes_the_step_at_once():
    harness = kill_two_members()
    harness.register("worker")
    assert member_of(harness) == "worker"


def test_the_loss_of_a_member_without_a_vote_delays_nothing():
    assert member_of(kill_two_members(voters="ac")) == "a"


@pytest.mark.parametrize(
    ("keys", "flow", "wait_ms"),
    [
        ("", "", WAIT_MS),
        (", timeout = '2s'", "", WAIT_MS),
        (", queue_timeout = '10s'", "", 5_000),
        (", total_timeout = '20s'", "", 10_000),
        ("", "timeout = '30s'", 15_000),
        ("", "timeout = '1h'", WAIT_MS),
    ],
)
def test_the_wait_is_limited(keys, flow, wait_ms):
    harness = kill_two_members(keys, flow)
    harness.timers(wait_ms - 1)
    assert not member_of(harness)
    harness.reload()
    harness.timers(1)
    assert member_of(harness) == "a"


def test_a_pause_does_not_use_up_the_wait():
    harness = kill_two_members()
    harness.pause()
    harness.timers(2 * WAIT_MS)
    harness.unpause()
    assert not member_of(harness)
    harness.timers(WAIT_MS)
    assert member_of(harness) == "a"


def test_an_attempt_that_ends_normally_clears_the_suspicion():
    harness = kill_two_members(", retry = { attempts = 2, initial = '1s' }")
    harness.timers(WAIT_MS)
    harness.settle(KEY, "failed")
    harness.timers(5_000)
    assert member_of(harness)


def sweep(seeds):
    for seed in range(seeds):
        trial = draw_with_affinity(seed) if seed % 2 else draw(seed)
        yield run_trial(evolve(trial, has_outages=True, is_flat=False))


@sizes("seeds", 40, 600)
def test_generated_runs_survive_lethal_steps_and_full_stops(seeds):
    fired = Counter()
    for result in sweep(seeds):
        assert not result.rule, f"{result.trial.seed}: {result.text}"
        fired += result.fired
    assert min(fired["suspect_started"], fired["stop_all"], fired["kept_quorum"]) > 0


@pytest.mark.parametrize(
    ("module", "name", "bug", "check"),
    [
        (placement, "_spare_voters", lambda choice, members: choice, "_check_start"),
        (quorum, "dependents", lambda *arguments: [], "_try_exit"),
    ],
)
def test_the_simulation_notices_an_unprotected_quorum(module, name, bug, check, monkeypatch):
    monkeypatch.setattr(module, name, bug)
    assert any(check in result.rule for result in sweep(200))
