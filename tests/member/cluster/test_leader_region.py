"""Leadership in a preferred region."""

from itertools import pairwise
from types import SimpleNamespace

import pytest
from attrs import evolve

from graft.engine.records import Member
from graft.member.cluster.leader_region import BACKOFF_RESET, LeaderPreference, preferred_region
from graft.member.cluster.region_survey import region_warnings
from graft.raft.records import Configuration, RaftMember
from tests.member.cluster.members import open_cluster
from tests.support.waiting import until

VOTERS = tuple(RaftMember(id, 1, "voter") for id in "abc")
REGIONS = {"a": "east", "b": "west", "c": "north"}


class Leader:
    """The member a, which leads from the east although all voters prefer the west."""

    def __init__(self):
        self.members = {id: Member(id=id, region=region, leader_region="west") for id, region in REGIONS.items()}
        followers = [SimpleNamespace(id=id, match=9, heard_seconds=0.1) for id in "bc"]
        self.status = SimpleNamespace(
            id="a", role="leader", term=1, commit=9, configuration=Configuration(VOTERS), followers=followers
        )
        self.follower, self.record = followers[0], self.members["b"]
        self.preference, self.now = LeaderPreference(1.0), 0

    def run(self, seconds):
        """Poll once a second, and return the targets of the transfers by time."""
        times = range(self.now, self.now + seconds)
        self.now += seconds
        return {now: target for now in times if (target := self.preference.poll(self.status, self.members, now))}


def test_leader_moves_after_five_healthy_timeouts():
    assert Leader().run(10) == {5: "b"}


@pytest.mark.parametrize(
    ("part", "name", "value"),
    [
        ("record", "live", False),
        ("record", "draining", True),
        ("record", "stopping", True),
        ("follower", "heard_seconds", 1.5),
        ("follower", "match", 8),
        ("status", "configuration", Configuration(VOTERS, VOTERS[:1])),
        ("status", "configuration", Configuration((VOTERS[0], RaftMember("b", 1, "standby"), VOTERS[2]))),
    ],
)
def test_leader_stays_without_a_healthy_voter(part, name, value):
    leader = Leader()
    setattr(getattr(leader, part), name, value)
    assert leader.run(100) == {}


def test_leader_in_the_preferred_region_stays():
    leader = Leader()
    leader.members["a"].region = "west"
    assert leader.run(100) == {}


@pytest.mark.parametrize(
    ("preferences", "expected"),
    [(("west", "east", "north"), {}), (("west", "", ""), {}), (("west", "north", "north"), {5: "c"})],
)
def test_majority_overrules_the_leaders_setting(preferences, expected):
    leader = Leader()
    for member, region in zip(leader.members.values(), preferences, strict=True):
        member.leader_region = region
    assert leader.run(10) == expected


def test_restarting_voter_never_gets_leadership():
    leader = Leader()
    for incarnation in range(20):
        leader.record.incarnation = incarnation
        assert leader.run(4) == {}


def test_voter_that_trails_a_busy_leader_is_healthy():
    leader, transfers = Leader(), {}
    for _ in range(6):
        leader.status.commit += 5000
        leader.follower.match = leader.status.commit - 400
        transfers |= leader.run(1)
    assert transfers == {5: "b"}


def test_failed_transfers_alternate_and_back_off_until_a_quiet_period():
    leader = Leader()
    leader.members["c"].region = "west"
    transfers = leader.run(2000)
    assert [later - earlier - 1 for earlier, later in pairwise(transfers)] == [10, 20, 40, 80, 160, 320, 600, 600]
    assert "".join(transfers.values()) == "bcbcbcbcb"
    leader.now += BACKOFF_RESET
    leader.status.term += 1
    assert list(leader.run(6)) == [leader.now - 1]


@pytest.mark.parametrize(("role", "expected"), [("voter", "east"), ("standby", ""), ("executor", "")])
def test_only_a_region_with_a_voter_is_preferred(role, expected):
    members = {id: Member(id=id, region=region, leader_region="east") for id, region in REGIONS.items()}
    assert preferred_region(Configuration((RaftMember("a", 1, role), *VOTERS[1:])), members) == expected


async def start_preferring(cluster, *preferences):
    for node, region in zip(cluster.nodes.values(), preferences, strict=True):
        node.capacity = evolve(node.capacity, region=REGIONS[node.id], leader_region=region, hourly_cost=5)
        await node.start(cluster.founders)


async def test_leadership_returns_after_an_outage(tmp_path):
    async with open_cluster(tmp_path, start=False) as cluster:
        await start_preferring(cluster, "east", "west", "west")
        expected = ["the voters disagree on `engine.leader_region`: the majority prefers west"]
        await until(lambda: list(region_warnings(cluster["a"].member.host)) == expected)
        await cluster["b"].kill()
        await cluster.leader("ac")
        await cluster["b"].restart()
        await until(lambda: cluster["b"].member.host.leads)


async def test_misspelled_region_is_reported(tmp_path):
    async with open_cluster(tmp_path, "a", start=False) as cluster:
        await start_preferring(cluster, "eats")
        expected = ["`engine.leader_region` is eats, but no voter has that `resources.region`"]
        await until(lambda: list(region_warnings(cluster["a"].member.host)) == expected)
