"""Steps prefer the member that has files which cannot follow their run."""

from pathlib import Path

import pytest

from graft.engine.commands import RULES, DrainMember, RecordFiles
from graft.engine.replay_rules import STAYING_RULES
from graft.engine.scheduler.staying import DATABASE_WAIT_MS, WAIT_MS, WARNING_MS
from graft_dsl import compile_text
from tests.simulators.engine.runner import check_replay, run_world
from tests.simulators.engine.trial import draw_with_affinity
from tests.simulators.engine.world import EngineWorld
from tests.support.engines import EngineHarness
from tests.support.matrices import sizes

CLONE_AND_MAP = """
nodes.clone.run = "true"
nodes.test = { run = "true", needs = ["clone"], for_each = [1] %s }
"""


def start(text, slots=1, rules=RULES):
    harness = EngineHarness(slots=(("*", slots),))
    for member in "abc":
        harness.register(member, rules=rules)
    harness.start(compile_text(f"name = 'f'\n{text}", base=Path()).plan)
    return harness


def running(harness):
    return sorted(attempt.member for attempt in harness.attempts.values())


def finish(harness, name=None, *, holds=False, is_database=False):
    """Settle a step, by default the oldest, and return its member."""
    key = harness.key(name) if name else next(iter(harness.attempts))
    attempt = harness.attempts[key]
    if holds or is_database:
        harness.apply(RecordFiles(key, attempt.token, b"{}", holds="why", is_database=is_database, writers=(key,)))
    harness.settle(key, "succeeded")
    harness.drain()
    return attempt.member


def clone_and_map(keys="", slots=1, rules=RULES, head="", **hold):
    harness = start(head + CLONE_AND_MAP % keys, slots, rules)
    assert finish(harness, **hold) == "a"
    harness.reload()
    harness.items(harness.decides[0], 9)
    return harness


def test_a_map_over_plain_files_uses_all_members():
    assert running(clone_and_map()) == ["a", "b", "c"]


def test_a_map_stays_while_the_holder_has_slots():
    assert running(clone_and_map(slots=9, holds=True)) == ["a"] * 9


def warnings(harness):
    return harness.engine.state.runs[1].file_warnings


def wait(harness, milliseconds):
    for _ in range(milliseconds // 1000):
        harness.timers(1000)


def test_a_map_stays_for_as_long_as_its_holder_is_up_and_warns_once():
    harness = clone_and_map(', timeout = "1s"', holds=True)
    wait(harness, WARNING_MS - 1000)
    assert not warnings(harness)
    harness.reload()
    wait(harness, 1000)
    (warning,) = warnings(harness)
    assert 'set `affinity = { prefer = { spread = "members" } }` on test' in warning
    harness.timers(86_400_000)
    assert (finish(harness), running(harness), warnings(harness)) == ("a", ["a"], (warning,))
    harness.down("a")
    assert running(harness) == ["b", "c"]


def test_short_waits_add_up():
    harness = start(
        'nodes.clone.run = "true"\nnodes.test = { run = "true", needs = ["clone"], for_each = [1], max_parallel = 2 }'
    )
    finish(harness, holds=True)
    harness.items(harness.decides[0], 9)
    for _ in range(6):
        assert not warnings(harness)
        wait(harness, WARNING_MS // 6)
        finish(harness)
    assert len(warnings(harness)) == 1


def test_a_wait_costs_nothing_while_no_other_member_is_free_or_the_run_is_paused():
    harness = clone_and_map(holds=True)
    harness.pause()
    wait(harness, 2 * WARNING_MS)
    harness.unpause()
    wait(harness, WAIT_MS)
    for member in "bc":
        harness.drain_member(member)
    wait(harness, 2 * WARNING_MS)
    assert not warnings(harness)


@pytest.mark.parametrize(
    ("head", "keys", "stay_ms"),
    [
        ("", ', queue_timeout = "100s"', 50_000),
        ("", ', total_timeout = "100s", queue_timeout = "1h"', 50_000),
        ('timeout = "100s"', "", 50_000),
        ("", ', queue_timeout = "12s"', WAIT_MS),
        ("", ', queue_timeout = "8s"', 4_000),
    ],
)
def test_a_deadline_ends_a_stay(head, keys, stay_ms):
    harness = clone_and_map(keys, head=head, holds=True)
    wait(harness, stay_ms - 1000)
    assert running(harness) == ["a"]
    wait(harness, 1000)
    assert running(harness) == ["a", "b", "c"]


@pytest.mark.parametrize(("limit", "stay_ms"), [("100s", DATABASE_WAIT_MS), ("50s", 25_000)])
def test_a_database_extends_a_stay_unless_the_step_would_time_out(limit, stay_ms):
    harness = clone_and_map(f', queue_timeout = "{limit}"', is_database=True)
    wait(harness, stay_ms - 1000)
    assert running(harness) == ["a"]
    wait(harness, 1000)
    assert running(harness) == ["a", "b", "c"]


def test_an_older_run_waits_briefly_for_a_full_holder():
    harness = clone_and_map(rules=STAYING_RULES, holds=True)
    harness.register("b")  # This activates the latest rules.
    harness.timers(WAIT_MS - 1)
    assert (finish(harness), running(harness)) == ("a", ["a"])
    assert harness.engine.explain((1, 1, 8)) == "no slot for run steps is free on a, which has the run's files"
    harness.reload()
    harness.timers(1)
    assert running(harness) == ["a", "b", "c"]


@pytest.mark.parametrize("keeps_changing", [True, False])
def test_an_older_run_waits_for_a_database_while_steps_change_it(keeps_changing):
    harness = clone_and_map(rules=STAYING_RULES, is_database=True)
    for _ in range(3):
        harness.timers(DATABASE_WAIT_MS // 2)
        if keeps_changing:
            finish(harness, is_database=True)
    assert running(harness) == (["a"] if keeps_changing else ["a", "b", "c"])


@pytest.mark.parametrize(
    "keys",
    [
        ', affinity = { prefer = { spread = "members" } }',
        ', affinity.apart_from = ["clone"]',
        ', affinity.spread = "members"',
    ],
)
def test_explicit_placement_overrides_a_holder(keys):
    assert {"b", "c"} <= set(running(clone_and_map(keys, holds=True)))


def test_no_step_waits_for_a_draining_holder():
    harness = clone_and_map(holds=True)
    harness.apply(DrainMember("a", True))
    assert running(harness) == ["a", "b", "c"]


def test_each_branch_stays_with_its_own_holder_and_a_join_with_the_latest():
    harness = start("""
        nodes.clone.run = "true"
        nodes.install.run = "true"
        nodes.review = { run = "true", needs = ["clone"] }
        nodes.tag = { run = "true", needs = ["review"] }
        nodes.build = { run = "true", needs = ["install"] }
        nodes.ship = { run = "true", needs = ["tag", "build"] }
    """)
    first = finish(harness, "clone", holds=True)
    second = finish(harness, "install", holds=True)
    assert first != second
    assert [finish(harness, name) for name in ("review", "tag", "build", "ship")] == [first, first, second, second]


@sizes("seeds", 25, 300)
def test_generated_runs_with_holders_keep_the_invariants(seeds, monkeypatch):
    """The plans meet retries, undos, upgrades, pauses and crashes."""
    end_attempt = EngineWorld.end_attempt
    stays = 0

    def end_with_files(world, effect, outcome, jitter, key=()):
        nonlocal stays
        if world.attempts.get(effect.key) == effect and effect.incarnation not in world.crashed:
            stays += world.engine.state.steps[effect.key].stay is not None
            hold = {"holds": "why", "is_database": jitter % 4 == 0, "writers": (effect.key,)} if jitter % 2 == 0 else {}
            world.apply(RecordFiles(effect.key, effect.token, b"{}", warning=str(jitter % 7), **hold))
        end_attempt(world, effect, outcome, jitter, key)

    monkeypatch.setattr(EngineWorld, "end_attempt", end_with_files)
    for seed in range(seeds):
        world = EngineWorld(draw_with_affinity(seed))
        run_world(world)
        check_replay(world)
    assert stays > seeds // 3
