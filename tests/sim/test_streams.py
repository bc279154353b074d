"""Dropped and partitioned streams in the engine simulator, and the planted bugs that its checks must find."""

from collections import Counter

import pytest

from graft.plan import Concurrency
from graft.sim.faults import Fault
from tests.engine.test_releases import started, task
from tests.simulators.engine.apps.checks import OutcomeModel
from tests.simulators.engine.apps.streams import INJECTORS, draw_streams
from tests.simulators.engine.bugs import STREAM_BUGS, find_bug
from tests.simulators.engine.runner import run_trial
from tests.simulators.engine.trial import Trial, loads
from tests.support.matrices import seed_sweep
from tests.support.plans import plan_of

SITUATIONS = {"detached", "reclaimed", "resent", "late_loss", "fenced", "expired", "revived", "refused"}


@pytest.mark.slow
@seed_sweep(4, 200, first=12)
def test_attempts_survive_the_loss_of_their_streams(seeds):
    fired = Counter()
    for seed in seeds:
        result = run_trial(draw_streams(seed))
        assert not result.rule, f"python -m tests.simulators --engine --streams --shrink {seed}\n{result.text}"
        fired += result.fired
    assert fired.keys() >= {*INJECTORS, *SITUATIONS}


@pytest.mark.release
@pytest.mark.parametrize(("bug", "check"), list(zip(STREAM_BUGS, ("check_holders", "_expire"), strict=True)))
def test_a_planted_bug_is_found(bug, check):
    _, rule = find_bug(bug, 1_000_000, 1000)
    assert rule.startswith(f"AssertionError in {check}:")


@pytest.mark.release
def test_a_partitioned_task_does_not_outlast_the_key_of_its_run():
    plan = plan_of(task("pack"), name="p", concurrency=Concurrency(("const", "k")))
    for seed in range(30):
        faults = tuple(Fault("partition_worker", 0, seed=4 * seed + number) for number in range(4))
        result = run_trial(Trial(seed, plan, faults, is_app=True, has_reclaims=True))
        assert not result.rule, result.text


@pytest.mark.parametrize(("field", "value"), [("status", "running"), ("out", 7)])
def test_a_changed_outcome_is_detected(field, value):
    shop = started()
    shop.settle(shop.key("first"))
    outcomes = OutcomeModel()
    outcomes.observe(shop.state)
    setattr(shop.step("first"), field, value)
    with pytest.raises(AssertionError, match="had finished as"):
        outcomes.observe(shop.state)


def test_a_saved_trial_keeps_its_variant():
    assert loads(draw_streams(3).dumps()).has_reclaims
