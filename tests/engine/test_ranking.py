"""Steps prefer the region of their inputs, then the cheapest member, then the leader's region."""

import msgspec
import pytest

from graft.engine import steps
from graft.engine.commands import AnnounceLeader
from graft.engine.records import MOCK_EXECUTOR
from graft.engine.scheduler import ranking
from graft.plan import Node
from graft.plan.actions import ValueAction
from graft.plan.spilled import blob_reference
from graft.service.queries.run_views import describe_placement
from tests.engine.test_affinity import plan
from tests.simulators.engine.runner import RankingWorld, check_replay, run_world
from tests.simulators.engine.trial import draw, draw_with_affinity
from tests.support.engines import EngineHarness, ForEach, GroupAction, flow, group, task
from tests.support.matrices import sizes

ITEMS = ForEach(("const", None))
IN_US = (("at", "us"),)


def blob(megabytes):
    return msgspec.json.encode(blob_reference("a" * 64, int(megabytes * 2**20)))


def cluster(prices=(0, 0, 0), slots=8, **capacity):
    """Return one member per region, led from `eu`."""
    harness = EngineHarness(slots=(("*", slots),))
    for name, price in zip(("ap", "eu", "us"), prices, strict=True):
        harness.register(name, region=name, hourly_cost=price * 10**6, labels=(("at", name),), **capacity)
    harness.apply(AnnounceLeader("eu"))
    return harness


def members(harness):
    return [attempt.member for attempt in harness.attempts.values()]


def reason(harness, name):
    harness.reload()
    return describe_placement(harness.engine.state.steps[harness.key(name)])


def test_members_fill_in_order_of_price():
    harness = cluster((2, 3, 1), slots=2)
    harness.start(flow(*map(task, "abcde")))
    assert members(harness) == ["us", "us", "ap", "ap", "eu"]
    harness.register("new", hourly_cost=1)
    assert reason(harness, "c") == (
        "placed on ap: 2 of 3 eligible members had free capacity; of those, it was the cheapest (2.00 per hour)"
    )
    assert reason(harness, "e") == "placed on eu, the only one of 3 eligible members with free capacity"


def test_the_cheapest_member_must_fit():
    harness = cluster((2, 3, 1), resources=(("cpu", 3000),))
    harness.start(flow(*(task(name, resources=(("cpu", 2000),)) for name in "abcd")))
    assert members(harness) == ["us", "ap", "eu"]


def test_a_job_ignores_the_price_of_the_member_that_tracks_it():
    harness = cluster((2, 3, 1), executors=(MOCK_EXECUTOR,))
    harness.start(flow(task("a", executor="hpc")))
    assert members(harness) == ["eu"]
    assert harness.engine.state.steps[harness.key("a")].meter is None


def test_a_chain_follows_the_leader():
    harness = cluster()
    harness.start(flow(task("a"), task("b", needs=("a",))))
    assert members(harness) == ["eu"]
    harness.apply(AnnounceLeader("us"))
    harness.settle(harness.key("a"))
    assert reason(harness, "b").endswith("it was in the leader's region us")


def test_a_map_spills_out_of_the_leaders_region_when_its_cpus_are_busy():
    harness = cluster(resources=(("cpu", 4000),))
    harness.start(flow(task("a", for_each=ITEMS)))
    harness.items(harness.decides[0], 6)
    assert members(harness) == [*["eu"] * 4, "ap", "us"]


@pytest.mark.parametrize(
    ("megabytes", "origin", "member"), [(5, "", "us"), (0.5, "", "ap"), (5, "taken from old/a, 1s old", "ap")]
)
def test_only_large_fresh_inputs_outrank_the_price(megabytes, origin, member):
    harness = cluster((1, 2, 3))
    harness.start(flow(task("a", runs_on=IN_US), task("b", needs=("a",)), task("c", needs=("b",))))
    harness.settle(harness.key("a"), value=blob(megabytes), reason=origin)
    assert members(harness) == [member]
    harness.settle(harness.key("b"))
    assert members(harness) == ["ap"]


def test_inputs_survive_eviction_an_upgrade_and_a_retry():
    harness = cluster()
    sources = task("a", runs_on=(("at", "ap"),)), task("b", runs_on=IN_US)
    harness.start(flow(*sources, task("c", needs=("a", "b"))))
    harness.settle(harness.key("a"), value=blob(2))
    harness.reload()
    assert harness.upgrade(flow(*sources, task("c", needs=("a", "b")), task("d", needs=("c",)))).refused is None
    harness.settle(harness.key("b"), value=blob(3))
    assert reason(harness, "c").endswith("its region us held the most input data")
    harness.settle(harness.key("c"), "failed")
    harness.reload()
    harness.retry()
    assert members(harness) == ["us"]
    harness.down("us")
    assert members(harness) == ["ap"]


def test_inputs_pass_through_values_maps_and_groups():
    harness = cluster()
    nodes = (
        task("a", runs_on=IN_US),
        Node("alias", ValueAction(("const", 1)), needs=("a",)),
        task("map", needs=("alias",), for_each=ITEMS),
        Node("group", GroupAction(1), needs=("map",)),
    )
    harness.start(flow(*nodes, blocks=(group("group", task("inner")),)))
    harness.settle(harness.key("a"), value=blob(2))
    harness.decide(harness.decides[0], "value", data=blob(2))
    harness.items(harness.decides[0], 3)
    assert members(harness) == ["us"] * 3
    for key in list(harness.attempts):
        harness.settle(key, value=blob(0.5))
    assert members(harness) == ["us"]


def test_a_preferred_affinity_outranks_the_price():
    harness = cluster((1, 2, 3))
    harness.start(plan(a="", b="affinity.prefer.apart_from = ['a']"))
    harness.settle(harness.key("a"))
    assert reason(harness, "b").endswith(
        "it best matched the preferred affinity; of those, it was the cheapest (2.00 per hour) "
        "(affinity prefers a member other than ap, where `a` ran)"
    )


def sweep(seeds, draw_trial=draw):
    for seed in seeds:
        world = RankingWorld(draw_trial(seed))
        run_world(world)
        check_replay(world)


@sizes("seeds", 10, 40)
def test_generated_plans_satisfy_the_invariants(seeds):
    sweep(range(seeds))
    sweep(range(seeds // 2), draw_with_affinity)


@pytest.mark.parametrize(
    ("module", "name", "bug", "message"),
    [
        (ranking, "large_inputs", lambda *_: {}, "closer to the inputs"),
        (ranking, "applies", lambda *_: False, "is cheaper"),
        (steps, "dominant_share", lambda *_: 1, "charged"),
    ],
)
def test_the_invariants_find_planted_bugs(monkeypatch, module, name, bug, message):
    monkeypatch.setattr(module, name, bug)
    with pytest.raises(AssertionError, match=message):
        sweep(range(500))
