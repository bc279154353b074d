"""Bootstrap founds at most one cluster under any interleaving of probes, crashes and disk wipes."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import permutations
from typing import Any

import pytest
from attrs import evolve
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from graft import raft
from graft.config.settings import DiscoverySettings
from graft.errors import StorageError, StoreCorrupt, UsageError
from graft.member.server.identity import (
    DirectoryIdentity,
    assign_cluster,
    check_name,
    cluster_id,
    load_identity,
    save_identity,
)
from graft.member.server.prober import FoundCluster, JoinCluster, PeerState, Wait, decide, propose

NAMES = ("a", "b", "c")


class World:
    """Simulated members that probe on demand and remember only the last message from each peer.

    `names` holds each member's configured founders.
    """

    def __init__(self, members: Sequence[str] = NAMES) -> None:
        self.incarnations = 0
        self.identity: dict[str, DirectoryIdentity] = {}
        self.seen: dict[str, dict[str, PeerState]] = {}
        self.names: dict[str, Sequence[str]] = dict.fromkeys(members, members)
        for name in members:
            self.wipe(name)
        self.founded: dict[str, FoundCluster] = {}
        self.majorities: set[str] = set()

    def wipe(self, name: str) -> None:
        """Erase the member's disk, which also ends its status as a founder."""
        self.incarnations += 1
        self.identity[name] = DirectoryIdentity(name, self.incarnations)
        self.seen[name] = {}
        if hasattr(self, "founded"):
            self.founded.pop(name, None)

    def restart(self, name: str, names: Sequence[str] = ()) -> None:
        """Restart the member, with `names` as its configured founders if given."""
        self.seen[name] = {}
        self.names[name] = names or self.names[name]

    def proposal(self, name: str) -> tuple[raft.RaftMember, ...]:
        """Return the member's proposed founders, and commit it to them."""
        founding = propose(self.identity[name], self.names[name], 0, self.seen[name])
        if founding and not self.identity[name].agreed:
            self.identity[name] = evolve(self.identity[name], agreed=tuple(sorted(self.names[name])))
        return founding

    def answer(self, name: str) -> PeerState:
        me, founding = self.identity[name], self.founded.get(name)
        if founding is not None:
            return PeerState(name, me.incarnation, name, founding.cluster, founding.founders)
        return PeerState(name, me.incarnation, name, "", self.proposal(name))

    def probe(self, name: str, other: str) -> None:
        if name not in self.founded:
            self.seen[name][other] = self.answer(other)

    def meet(self, name: str, other: str) -> None:
        """Deliver a probe request, which describes its sender. `probe` delivers only a response."""
        if other not in self.founded:
            self.seen[other][name] = self.answer(name)

    def decide(self, name: str) -> None:
        if name in self.founded:
            return
        try:
            decision = decide(self.identity[name], "n", self.names[name], 0, self.seen[name])
        except UsageError:
            return
        if isinstance(decision, FoundCluster):
            self.founded[name] = decision

    def check(self) -> None:
        """Assert that at most one cluster was ever started by a majority of its founding incarnations."""
        for founding in self.founded.values():
            founder_ids = [
                founder.id
                for founder in founding.founders
                if self.founded.get(founder.id) == founding
                and self.identity[founder.id].incarnation == founder.incarnation
            ]
            if 2 * len(founder_ids) > len(founding.founders):
                self.majorities.add(founding.cluster)
        assert len(self.majorities) <= 1, self.majorities


STEP = st.one_of(
    st.tuples(st.just("probe"), st.sampled_from(NAMES), st.sampled_from(NAMES)),
    st.tuples(st.just("meet"), st.sampled_from(NAMES), st.none()),
    st.tuples(st.just("act"), st.sampled_from(NAMES), st.none()),
    st.tuples(st.just("restart"), st.sampled_from(NAMES), st.none()),
)


@pytest.mark.parametrize("examples", [40, pytest.param(120, marks=pytest.mark.release)])
def test_at_most_one_cluster_is_founded(examples: int) -> None:
    scenarios = given(
        st.lists(STEP, min_size=20, max_size=60),
        st.lists(st.tuples(st.integers(0, 60), st.sampled_from(NAMES)), max_size=1),
    )
    settings(max_examples=examples)(scenarios(check_at_most_one_cluster_is_founded))()


def check_at_most_one_cluster_is_founded(
    steps: list[tuple[str, str, str | None]], wipes: list[tuple[int, str]]
) -> None:
    """One disk may be lost at any time, as Raft allows, and responses may be arbitrarily stale."""
    world = World()
    lost = dict(wipes)
    for i, (what, name, other) in enumerate(steps):
        if i in lost:
            world.wipe(lost[i])
        if what == "probe":
            assert other is not None
            if other != name:
                world.probe(name, other)
        elif what == "meet":
            for member in NAMES:
                if member != name:
                    world.probe(name, member)
        elif what == "act":
            world.decide(name)
        else:
            world.restart(name)
        world.check()


PODS = tuple(f"graft-{n}" for n in range(4))
POD = st.sampled_from(PODS)
REPLICAS = st.integers(1, 4)
POD_STEP = st.one_of(
    st.tuples(st.just("probe"), POD, POD),
    st.tuples(st.just("meet"), POD, POD),
    st.tuples(st.just("all"), POD, POD),
    st.tuples(st.just("act"), POD, POD),
    st.tuples(st.just("all act"), POD, POD),
    st.tuples(st.just("scale"), POD, REPLICAS),
    st.tuples(st.just("scale"), st.just(PODS[0]), st.just(1)),
)


def ordinals(count: int) -> tuple[str, ...]:
    return DiscoverySettings(founders=(f"graft-{{0..{count - 1}}}",)).initial_set()


@pytest.mark.parametrize("examples", [100, pytest.param(300, marks=pytest.mark.release)])
def test_at_most_one_cluster_with_any_replica_counts(examples: int) -> None:
    scenarios = given(
        st.one_of(REPLICAS.map(lambda count: [count] * 4), st.lists(REPLICAS, min_size=4, max_size=4)),
        st.lists(POD_STEP, min_size=10, max_size=40),
        st.lists(st.tuples(st.integers(0, 40), POD), max_size=1),
    )
    settings(max_examples=examples)(scenarios(check_at_most_one_cluster_with_any_replica_counts))()


def check_at_most_one_cluster_with_any_replica_counts(
    counts: list[int], steps: list[tuple[str, str, Any]], wipes: list[tuple[int, str]]
) -> None:
    """Each pod has its own replica count and may restart with a different one at any time.

    One disk may also be lost, except that of graft-0, which can found a cluster alone with one replica.
    """
    world = World(PODS)
    for name, count in zip(PODS, counts, strict=True):
        world.names[name] = ordinals(count)
    lost = {at: name for at, name in wipes if name != PODS[0]}
    for i, (what, name, other) in enumerate(steps):
        if i in lost:
            world.wipe(lost[i])
        if what == "scale":
            world.restart(name, ordinals(other))
        elif what == "all":
            for one, another in (*permutations(PODS, 2), *permutations(PODS, 2)):
                world.probe(one, another)
                world.meet(one, another)
        elif what == "act":
            world.decide(name)
        elif what == "all act":
            for pod in PODS:
                world.decide(pod)
        elif name != other:
            getattr(world, what)(name, other)
        world.check()
        for pod, founding in world.founded.items():
            assert pod in {founder.id for founder in founding.founders}, "one that no list names has founded"


def test_agreed_founders_override_changed_settings() -> None:
    """The other pods rely on what graft-0 proposed before it restarted with one replica."""
    world = World(PODS[:3])
    for _ in range(2):
        for name in PODS[:3]:
            for other in PODS[:3]:
                if other != name:
                    world.probe(name, other)
    world.restart("graft-0", ordinals(1))
    world.decide("graft-0")
    world.decide("graft-1")
    world.decide("graft-2")
    assert set(world.founded) == {"graft-1", "graft-2"}
    decision = decide(world.identity["graft-0"], "n", ordinals(1), 0, {})
    assert isinstance(decision, Wait)
    assert "agreed to found with graft-0, graft-1, graft-2" in decision.reason
    world.probe("graft-0", "graft-1")
    world.decide("graft-0")
    assert set(world.founded) == {"graft-0", "graft-1", "graft-2"}
    world.check()


def test_an_ordinal_beyond_the_initial_replicas_joins_and_never_founds() -> None:
    """This also holds if the count is raised after the first three have formed a cluster."""
    founders = tuple(raft.RaftMember(f"graft-{n}", n + 1) for n in range(3))
    running = {
        founder.id: PeerState(founder.id, founder.incarnation, f"{founder.id}:1", "n-1", founders)
        for founder in founders
    }
    for count in (3, 4, 5):
        assert isinstance(decide(DirectoryIdentity("graft-3", 9), "n", ordinals(count), 0, {}), Wait)
        assert isinstance(decide(DirectoryIdentity("graft-3", 9), "n", ordinals(count), 0, running), JoinCluster)
        alone = {"graft-0": running["graft-0"]}
        assert isinstance(decide(DirectoryIdentity("graft-3", 9), "n", ordinals(count), 0, alone), JoinCluster)
    new = {"graft-4": PeerState("graft-4", 10, "graft-4:1", "", ())}
    assert decide(DirectoryIdentity("graft-3", 9), "n", ordinals(5), 0, new) == Wait(
        "waiting for graft-0, graft-1, graft-2"
    )


def test_three_founders_found_one_cluster() -> None:
    world = World()
    for _ in range(2):
        for name in NAMES:
            for other in NAMES:
                if other != name:
                    world.probe(name, other)
    for name in NAMES:
        world.decide(name)
    assert len({founding.cluster for founding in world.founded.values()}) == 1
    assert set(world.founded) == set(NAMES)


def test_founding_requires_unanimous_agreement() -> None:
    world = World()
    world.probe("a", "b")
    world.probe("a", "c")
    decision = decide(world.identity["a"], "n", NAMES, 0, world.seen["a"])
    assert isinstance(decision, Wait)
    assert "same founders" in decision.reason


def test_disk_loss_with_stale_responses_founds_no_second_cluster() -> None:
    """After a and b start and b is wiped, c and the new b must not start on stale information about a."""
    world = World()
    for name in NAMES:
        for other in NAMES:
            if other != name:
                world.probe(name, other)
    world.probe("a", "b")
    world.probe("a", "c")
    world.probe("b", "a")
    world.probe("b", "c")
    world.decide("a")
    world.decide("b")
    world.check()
    assert world.majorities
    world.wipe("b")
    world.probe("c", "b")
    world.seen["b"] = {"a": PeerState("a", 1, "a"), "c": world.answer("c")}
    world.probe("c", "b")
    world.decide("c")
    world.decide("b")
    world.check()
    assert "b" not in world.founded
    world.probe("b", "a")
    assert isinstance(decide(world.identity["b"], "n", NAMES, 0, world.seen["b"]), JoinCluster)


def test_late_founder_founds_and_wiped_founder_joins() -> None:
    founders = (raft.RaftMember("a", 1), raft.RaftMember("b", 2), raft.RaftMember("c", 3))
    seen = {"a": PeerState("a", 1, "a:1", "n-1", founders)}
    assert decide(DirectoryIdentity("c", 3), "n", NAMES, 0, seen) == FoundCluster("n-1", founders)
    assert decide(DirectoryIdentity("c", 4), "n", NAMES, 0, seen) == JoinCluster("n-1", ("a:1",))
    assert decide(DirectoryIdentity("d", 9), "n", NAMES, 0, seen) == JoinCluster("n-1", ("a:1",))


def test_peers_from_two_clusters_are_rejected() -> None:
    seen = {"a": PeerState("a", 1, "a:1", "n-1"), "b": PeerState("b", 2, "b:1", "n-2")}
    with pytest.raises(UsageError, match="different clusters: n-1, n-2"):
        decide(DirectoryIdentity("c", 3), "n", (), 0, seen)


def test_waiting_member_reports_the_reason() -> None:
    me = DirectoryIdentity("a", 1)
    assert decide(me, "n", NAMES, 0, {"b": PeerState("b", 2, "b:1")}) == Wait("waiting for c")
    assert "is not one of its founders" in decide(DirectoryIdentity("d", 1), "n", NAMES, 0, {}).reason
    assert "discovery.founders" in decide(me, "n", (), 0, {}).reason
    assert decide(me, "n", (), 3, {}) == Wait("waiting for 3 members, 1 found")
    assert isinstance(decide(me, "n", ("a",), 0, {}), FoundCluster)
    assert isinstance(decide(me, "n", (), 1, {}), FoundCluster)


def test_founder_disagreement_is_reported() -> None:
    me = DirectoryIdentity("a", 1)
    ours = tuple(raft.RaftMember(name, number) for number, name in enumerate("abc", start=1))
    for theirs, reason in (
        ((), "b has not proposed the same founders yet"),
        ((*ours[:2], replace(ours[2], incarnation=9)), "b has not proposed the same founders yet"),
        (ours[:2], "b proposes the founders a, b instead of a, b, c: discovery.founders must be the same"),
    ):
        seen = {"b": PeerState("b", 2, "b", "", theirs), "c": PeerState("c", 3, "c", "", ours)}
        decision = decide(me, "n", NAMES, 0, seen)
        assert isinstance(decision, Wait)
        assert decision.reason.startswith(reason)


def test_identity_is_persisted_and_bound_to_one_cluster(tmp_path: object) -> None:
    from pathlib import Path

    directory = Path(str(tmp_path))
    assert load_identity(directory) is None
    founders = (raft.RaftMember("a", 7), raft.RaftMember("b", 8))
    identity = assign_cluster(
        DirectoryIdentity("a", 7, agreed=("a", "b"), forgot="all"), cluster_id("n", founders), founders
    )
    save_identity(directory, identity)
    assert load_identity(directory) == identity
    assert assign_cluster(identity, identity.cluster, founders) == identity
    with pytest.raises(StorageError, match="clusters cannot be merged"):
        assign_cluster(identity, "n-other")
    with pytest.raises(UsageError, match="belongs to the member a"):
        check_name(identity, "b", directory)
    assert cluster_id("n", founders) != cluster_id("n", [replace(founders[0], incarnation=9), founders[1]])
    (directory / "member.json").write_text("{")
    with pytest.raises(StoreCorrupt, match=r"member\.json is damaged"):
        load_identity(directory)
