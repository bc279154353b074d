"""Rate limits by identity, and how clients respond to them."""

import pytest
import trio
from grpclib.exceptions import GRPCError

from graft.api.starts import Start
from graft.client import Client
from graft.client.link import Link
from graft.errors import Rejected
from graft.transport.limits import Limits
from graft.transport.proto import graft_pb2 as pb
from graft.transport.rate_limits import RateLimiter, RatePolicy
from graft.transport.server import open_server
from graft.transport.server_call import parse_max_delay
from tests.support.servers import plan_of
from tests.support.services import status
from tests.support.teams import open_teams


def test_a_bucket_allows_a_burst_and_refills_steadily():
    limiter = RateLimiter(RatePolicy((3, 60_000)))
    assert [limiter.try_acquire("ann", now) for now in (0, 0, 0, 0, 15, 20, 20)] == [0, 0, 0, 20, 5, 0, 20]
    assert limiter.try_acquire("bob", 20) == 0
    assert [limiter.try_acquire("ann", 9999) for _ in range(4)] == [0, 0, 0, 20]


async def test_a_client_waits_on_the_same_member_until_its_deadline(nursery, autojump_clock):
    limiter = RateLimiter(RatePolicy((1, 10_000)))

    async def attempt(channel, _):  # never connects
        limiter.check("ann", trio.current_time())
        return channel.address

    def link(seconds):
        return Link(["unix:a", "unix:b"], nursery, security=None, limits=Limits(), retry_seconds=seconds)

    assert [await link(30).retry(attempt) for _ in range(2)] == ["unix:a"] * 2
    assert 10 <= trio.current_time() <= 20
    with pytest.raises(Rejected, match="rate limit"):
        await link(5).retry(attempt)


async def test_a_stream_of_starts_is_slowed_down():
    async def start(request, caller):
        return pb.StartReply(run_id=request.run_id)

    limits, plan = Limits(rates=RatePolicy((2, 100))), plan_of("graft = 1\nname = 'f'\nnodes.a.value = 1")
    services = {"Cluster": {"Status": status}, "Workflows": {"StartMany": start}}
    serving = open_server(services, listen=["127.0.0.1:0"], limits=limits)
    async with serving as server, Client(*server.addresses) as client:
        started_at = trio.current_time()
        assert [result.error async for result in client.start_many([Start(plan, {})] * 10)] == [None] * 10
        assert trio.current_time() - started_at >= 0.39


@pytest.mark.parametrize("value", ["soon", "-1", "nan"])
def test_an_invalid_bound_on_the_delay_is_refused(value):
    with pytest.raises(GRPCError, match="must be a number of seconds"):
        parse_max_delay({"graft-max-delay": value})


async def test_a_member_limits_grpc_http_and_sign_ins(tmp_path):
    limits = {"requests": "2/d", "sign_ins": "1/d", "identities.operator": "unlimited"}
    serving = open_teams(tmp_path, **{f"rate_limits.{name}": rate for name, rate in limits.items()})
    async with serving as teams, teams.client("operator") as admin, teams.client("viewer") as viewer:
        secrets = [(await admin.create_token(name, ["viewer"])).secret for name in "abc"]
        await viewer.status()
        await viewer.status()
        with pytest.raises(Rejected, match="viewer exceeded its rate limit") as caught:
            await viewer.status()
        assert 40_000 < caught.value.retry_after <= 43_200
        for secret in secrets[:2]:
            async with teams.http(secret) as http:
                responses = [await http.get("/runs") for _ in range(3)]
            assert [response.status_code for response in responses] == [200, 200, 429]
            assert 40_000 < int(responses[2].headers["Retry-After"]) <= 43_200
        async with teams.http("none") as http:
            assert [(await http.post("/session", json={"token": "x"})).status_code for _ in range(2)] == [401, 429]
        assert "rate_limited" in {record.reason for record in teams.audited}
