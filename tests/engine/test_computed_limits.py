"""Recorded limits across restarts, retries, undos and upgrades."""

from attrs import evolve

from graft.engine.effects import Decide
from graft.engine.limits import step_timeout
from graft.plan import ForEach, Repeat
from tests.support.engines import EngineHarness, flow, task

PARAM = ("attr", ("var", "params"), "n")
FIRST = Decide((1, 0, 0), 1)


def test_an_undo_gets_the_timeout_that_its_step_recorded(driven: EngineHarness) -> None:
    node = task("a", undo=task("undo"), computed_limits=(("undo.timeout", PARAM),))
    driven.start(flow(node, task("b", needs=("a",))))
    driven.decide(FIRST, limits=(("undo.timeout", 70),))
    driven.settle(driven.key("a"))
    driven.restart()
    driven.settle(driven.key("b"), "failed")
    state = driven.engine.state
    assert [step_timeout(state, state.steps[key]) for key in driven.attempts] == [70]


def test_a_retried_loop_keeps_its_limit(driven: EngineHarness) -> None:
    driven.start(flow(task("a", repeat=Repeat(PARAM, 1), computed_limits=(("repeat.max", PARAM),))))
    driven.decide(FIRST, limits=(("repeat.max", 7),))
    driven.settle(min(driven.attempts), "failed")
    driven.restart()
    driven.retry()
    assert driven.engine.state.scopes[1, 1].total == 7


def test_an_upgrade_applies_a_constant_and_keeps_the_value_under_a_template(driven: EngineHarness) -> None:
    node = task("a", for_each=ForEach(PARAM, max_parallel=2))
    driven.start(flow(node))
    driven.items(FIRST, 9)
    driven.upgrade(flow(evolve(node, for_each=ForEach(PARAM), computed_limits=(("max_parallel", PARAM),))))
    assert len(driven.attempts) == 2
    driven.upgrade(flow(evolve(node, for_each=ForEach(PARAM, max_parallel=4))))
    assert len(driven.attempts) == 4
