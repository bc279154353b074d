"""Routing to the nearest healthy member. Most tests use fake channels and virtual time."""

import itertools
import math
from contextlib import asynccontextmanager
from functools import partial

import pytest
import trio
from attrs import define
from grpclib.exceptions import GRPCError

from graft.client import link as link_module
from graft.client import link as routing
from graft.client.failover import QUARANTINE_SECONDS, REROUTE_SECONDS
from graft.client.link import Link
from graft.errors import GraftError, Unreachable
from graft.transport.channel import open_channel
from graft.transport.health import Health
from graft.transport.limits import Limits
from graft.transport.server import open_server
from tests.chaos.regions import open_regions
from tests.support.services import make_services
from tests.support.waiting import until


@define
class Member:
    round_trip: float
    has_leader: bool = True
    has_region: bool = True
    fails_requests: bool = False
    checks: int = 0
    requests: int = 0
    opened: int = 0
    closed: int = 0


@define
class FakeChannel:
    address: str
    member: Member
    is_connected: bool = False

    async def ensure_connected(self):
        if not self.is_connected:
            await trio.sleep(3 * self.member.round_trip)
            self.is_connected = True

    async def call(self, service, method, request):
        member = self.member
        health = Health(has_leader=lambda: member.has_leader, has_region=lambda: member.has_region)
        member.checks += 1
        await trio.sleep(member.round_trip)
        try:
            return await health.check(request)
        except GRPCError as error:
            raise GraftError(error.message) from None

    async def wait_idle(self):
        pass


async def request(channel, _):
    await trio.lowlevel.checkpoint()
    channel.member.requests += 1
    if channel.member.fails_requests:
        raise Unreachable("no response", address=channel.address)
    return channel.address


@pytest.fixture
def connect(monkeypatch, nursery):
    def connect(**members):
        @asynccontextmanager
        async def open_fake(address, **_):
            members[address].opened += 1
            yield FakeChannel(address, members[address])
            members[address].closed += 1

        monkeypatch.setattr(link_module, "open_channel", open_fake)
        return Link(list(members), nursery, security=None, limits=Limits(), retry_seconds=0)

    return connect


async def address_after(link, seconds):
    """Use the link after `seconds`, and return the address that it settles on."""
    await trio.sleep(seconds)
    before = trio.current_time()
    await link.retry(request)
    assert trio.current_time() == before, "a request waited for rerouting"
    await trio.sleep(routing.PROBE_TIMEOUT_SECONDS + 1)
    return await link.retry(request)


@pytest.mark.parametrize("round_trip", [0.001, 0.03])
async def test_the_nearest_healthy_member_wins_in_any_order(autojump_clock, connect, round_trip):
    members = {
        "near": Member(round_trip),
        "far": Member(0.08),
        "hung": Member(math.inf),
        "isolated": Member(0.0005, has_leader=False),
    }
    for order in itertools.permutations(members.items()):
        with trio.fail_after(0.6):
            assert await connect(**dict(order)).retry(request) == "near"


async def test_a_single_address_is_never_probed(autojump_clock, connect):
    link = connect(a=(member := Member(0.08)))
    await link.retry(request)
    await address_after(link, REROUTE_SECONDS)
    assert member.checks == 0


@pytest.mark.parametrize("first", [{"round_trip": 0.002}, {"round_trip": 0.02, "has_region": False}])
async def test_a_suitable_first_member_costs_one_check(autojump_clock, connect, first):
    a, b = Member(**first), Member(0.001)
    assert await connect(a=a, b=b).retry(request) == "a"
    assert (a.opened, a.checks, b.opened) == (1, 1, 0)


async def test_without_regions_the_order_decides(autojump_clock, connect):
    a, b, c = (Member(seconds, has_region=False) for seconds in (0.5, 0.2, 0.001))
    link = connect(a=a, b=b, c=c)
    assert await link.retry(request) == "a"
    a.fails_requests = True
    assert await link.retry(request) == "b"
    assert await address_after(link, REROUTE_SECONDS) == "b"
    b.has_region = c.has_region = True
    assert await address_after(link, REROUTE_SECONDS) == "c"


async def test_without_a_quorum_a_responsive_member_is_used(autojump_clock, connect):
    assert await connect(a=Member(math.inf), b=Member(0.08, has_leader=False)).retry(request) == "b"


async def test_a_client_follows_large_changes_and_closes_unused_channels(autojump_clock, connect):
    a, b = Member(0.08), Member(0.07)
    link = connect(a=a, b=b)
    assert await link.retry(request) == "a"
    assert await address_after(link, REROUTE_SECONDS) == "a"
    b.round_trip = 0.02
    assert await address_after(link, REROUTE_SECONDS) == "b"
    assert a.closed == 0  # an earlier attempt may still be using it
    a.round_trip = 0.015
    assert await address_after(link, REROUTE_SECONDS) == "b"
    b.has_leader = False
    assert await address_after(link, REROUTE_SECONDS) == "a"
    checks = a.checks + b.checks
    await trio.sleep(3600)
    assert (a.opened - a.closed, b.opened - b.closed, a.checks + b.checks) == (1, 0, checks)


async def test_a_failed_member_is_replaced_by_the_next_nearest_for_a_while(autojump_clock, connect):
    a = Member(0.001, fails_requests=True)
    link = connect(a=a, b=Member(0.2), c=Member(0.05))
    assert await link.retry(request) == "c"
    a.fails_requests = False
    assert await address_after(link, REROUTE_SECONDS) == "c"
    assert await address_after(link, QUARANTINE_SECONDS) == "a"


async def test_a_failover_overrides_a_concurrent_rerouting(autojump_clock, connect):
    a, b = Member(0.05), Member(0.08)
    link = connect(a=a, b=b)
    await link.retry(request)
    a.fails_requests = True
    assert await address_after(link, REROUTE_SECONDS) == "b"
    assert (a.requests, a.opened - a.closed, b.opened - b.closed) == (2, 0, 1)


async def test_every_address_is_tried_once(autojump_clock, connect):
    for round_trips in itertools.permutations([0.001, 0.05, 0.2, math.inf]):
        members = {str(seconds): Member(seconds, fails_requests=True) for seconds in round_trips}
        link = connect(**members)
        for count in (1, 2):
            with pytest.raises(Unreachable):
                await link.retry(request)
            assert {member.requests for member in members.values()} == {count}


async def probe_server(health):
    async with (
        open_server(make_services(), listen=["127.0.0.1:0"], health=health) as server,
        open_channel(server.addresses[0]) as channel,
    ):
        return await routing.probe(channel, 1)


async def test_probes_of_a_real_server():
    regional = partial(Health, has_region=lambda: True)
    assert await probe_server(Health()) == routing.UNROUTED
    assert (await probe_server(regional())).is_healthy
    for health in (regional(has_leader=lambda: False), regional(serving=False)):
        result = await probe_server(health)
        assert not result.is_healthy
        assert result != routing.UNROUTED


@pytest.mark.release
@pytest.mark.slow
async def test_clients_of_a_cluster_across_regions(tmp_path):
    async with open_regions(tmp_path, {"east": "ab", "west": "c"}) as regions:

        async def reaches(members, order):
            async with await regions.client_in("west", *order) as client:
                return (await client.status()).member in members

        await until(lambda: reaches("c", order="abc"))
        regions.relays.isolate("c", "ab")
        await until(lambda: reaches("ab", order="cab"))
