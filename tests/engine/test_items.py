"""Wide maps create their items in batches, with no visible change in behaviour."""

from __future__ import annotations

import pytest
from hypothesis import strategies as st

from graft.engine import items, steps
from graft.engine.records import Scope
from graft.engine.state import State
from graft.plan import Concurrency, Plan
from tests.simulators.engine.runner import run_world
from tests.simulators.engine.trial import draw
from tests.simulators.engine.world import EngineWorld
from tests.support.engines import EngineHarness, ForEach, flow, task
from tests.support.matrices import sampled
from tests.support.recorded_logs import replay

FOR_EACH = ForEach(("var", "params.items"))


@pytest.fixture(autouse=True)
def small_batches(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(items, "BATCH", 3)


def mapping(plan: Plan, slots: int, **capacity: object) -> EngineHarness:
    """Start a run whose map has ten items."""
    driven = EngineHarness(slots=(("*", slots),))
    driven.register(**capacity)  # type: ignore[arg-type]
    driven.start(plan)
    driven.items(driven.decides[0], 10)
    return driven


def made(driven: EngineHarness) -> int:
    return driven.engine.state.scopes[1, 1].created


@pytest.mark.parametrize(("slots", "count"), [(1, 3), (2, 3), (3, 6), (7, 9), (20, 10)])
def test_items_fill_all_slots_with_at_most_one_extra_batch(slots: int, count: int) -> None:
    driven = mapping(flow(task("a", for_each=FOR_EACH)), slots)
    assert made(driven) == count
    for ordinal in range(10):
        assert len(driven.attempts) == min(slots, 10 - ordinal)
        driven.settle((1, 1, ordinal))
        driven.reload()
    assert driven.ended == {"r": "succeeded"}


def test_a_map_keeps_its_priority_between_two_batches() -> None:
    driven = mapping(flow(task("a", for_each=FOR_EACH, priority=("const", 5)), task("b", runs_on=(("gpu", "*"),))), 1)
    driven.register("gpu", (("*", 8),), labels=(("gpu", "a100"),))
    assert sorted(driven.attempts) == [(1, 1, ordinal) for ordinal in range(9)]


def test_map_continues_when_last_item_of_batch_is_cancelled() -> None:
    driven = mapping(flow(task("a", for_each=ForEach(FOR_EACH.items, tolerate=1))), 1)
    driven.cancel(1, 1, 2)
    assert made(driven) == 6


@pytest.mark.parametrize("options", [{"queue_timeout_ms": 5000}, {"concurrency": Concurrency(limit=1)}], ids=str)
def test_items_with_queue_timeout_or_concurrency_are_created_eagerly(options: dict[str, object]) -> None:
    assert made(mapping(flow(task("a", for_each=FOR_EACH, **options)), 1)) == 10


def test_old_rules_create_items_eagerly() -> None:
    assert made(mapping(flow(task("a", for_each=FOR_EACH)), 1, rules=6)) == 10


def one_by_one(s: State, scope: Scope, ordinals: range) -> None:
    for ordinal in ordinals:
        steps.become_ready(s, steps.create(s, scope, ordinal))


@sampled(100, seed=st.integers(0, 1 << 32))
def test_item_fast_path_produces_same_state(seed: int) -> None:
    world = EngineWorld(draw(seed))
    world.check = False
    run_world(world)
    short = replay(world.log)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(steps, "create_items", one_by_one)
        assert replay(world.log) == short
