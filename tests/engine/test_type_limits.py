"""Cluster-wide limits by node type."""

from collections import Counter

import pytest

from graft.engine.scheduler.type_limits import type_pools
from graft.plan import Node
from graft.plan.actions import PythonAction, RunAction
from tests.simulators.engine.injectors import INJECTORS
from tests.simulators.engine.runner import check_replay, run_world
from tests.simulators.engine.trial import draw
from tests.simulators.engine.world import EngineWorld
from tests.support.engines import EngineHarness
from tests.support.plans import plan_of

ACTIONS = {"heavy": PythonAction("heavy"), "f": PythonAction("m:f"), "g": PythonAction("m:g"), "run": RunAction("true")}
PLAN = plan_of(*(Node(f"{name}_{number}", action) for name, action in ACTIONS.items() for number in range(4)))


def registered():
    harness = EngineHarness()
    harness.register()
    return harness


def running(harness):
    state = harness.engine.state
    return Counter(state.node_of(state.steps[key]).name.partition("_")[0] for key in harness.attempts)


def test_limits_hold_across_runs_and_reloads():
    harness, limits = registered(), Counter(heavy=3, f=2, g=2, run=2)
    harness.configure(type_pools({"heavy": 3}, 2))
    harness.start(PLAN, "a")
    harness.start(PLAN, "b")
    assert running(harness) == limits
    harness.reload()
    for _ in range(32):
        harness.settle(min(harness.attempts))
        assert running(harness) <= limits
    assert not harness.attempts


def test_python_limits_all_targets_together():
    harness = registered()
    harness.configure(type_pools({"python": 5}, 0))
    harness.start(PLAN)
    assert running(harness) == {"heavy": 4, "f": 1, "run": 4}


def test_changed_limits_count_running_steps_and_release_queued_ones():
    harness = registered()
    harness.start(PLAN, "a")
    harness.configure(type_pools({}, 1))
    harness.start(PLAN, "b")
    assert set(running(harness).values()) == {4}
    harness.configure(type_pools({}, 5))
    assert set(running(harness).values()) == {5}
    harness.configure()
    assert set(running(harness).values()) == {8}


@pytest.mark.parametrize("seed", range(20))
def test_invariants_hold_in_simulation(seed, monkeypatch):
    """The trials include maps, retries, undo, upgrades and crashes, while the limits change."""

    def limit(world, rng):
        world.configure(type_pools({"m:f": rng.between(1, 2)}, rng.below(3)))

    monkeypatch.setitem(INJECTORS, "limit", limit)
    world = EngineWorld(draw(seed))
    world.configure(type_pools({"python": 2}, 1))
    run_world(world)
    check_replay(world)
