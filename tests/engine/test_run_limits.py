"""The limit on the attempts of one run."""

from collections import Counter

from graft.engine.commands import StartRun
from graft.plan import Node, plan_hash
from graft.plan.actions import RunAction
from tests.support.engines import EngineHarness
from tests.support.plans import plan_of

PLAN = plan_of(*(Node(f"step_{number}", RunAction("true")) for number in range(5)))


def running(harness):
    return Counter(harness.engine.state.runs[key[0]].id for key in harness.attempts)


def test_each_run_has_its_own_limit_even_after_a_reload():
    harness = EngineHarness()
    harness.register()
    harness.start(PLAN, "c")
    for run_id in ("a", "b"):
        harness.apply(StartRun(run_id, plan_hash(PLAN), b"{}", max_parallel=2, **harness.stamp()))
    limits = Counter(a=2, b=2, c=5)
    assert running(harness) == limits
    harness.reload()
    for _ in range(15):
        harness.settle(min(harness.attempts))
        assert running(harness) <= limits
    assert not harness.attempts
