"""A client that cannot reach the members' advertised addresses, as behind a Service or a forwarded port."""

import os
from contextlib import aclosing, asynccontextmanager

import pytest
import trio

from graft.api.inspection import LogQuery
from graft.client import Client, link
from graft.errors import Denied, NotReady, UnknownRun, UsageError
from graft.security.certs import generate_dev_certificates
from graft.security.tls import ClientSecurity
from graft.transport.channel import open_channel
from graft.transport.proto import graft_pb2 as pb
from graft.use_cases.cluster.keys import cluster_keys
from graft.use_cases.connections.location import Location
from tests.member.server.harness import NAME, Field
from tests.support.network import open_proxy
from tests.support.servers import plan_of
from tests.support.waiting import DEFAULT_TIMEOUT_SECONDS

pytestmark = pytest.mark.slow

FLOW = """
[nodes.work]
for_each = "${ [1, 2] }"
run = "echo begins >&2; until [ -e go ]; do sleep 0.05; done; echo ends >&2"
"""


@pytest.fixture
def field(tmp_path, monkeypatch):
    """Return members `a` and `b`, whose advertised addresses refuse the connections of clients."""
    field = Field(tmp_path, "ab")
    teams = generate_dev_certificates(tmp_path / "certs", NAME, [], namespaces=["default", "billing"])
    field.clients = teams.clients

    def open_from_outside(address, **options):
        is_advertised = address in field.address.values()
        return open_channel(f"unix:{tmp_path}/nowhere" if is_advertised else address, **options)

    monkeypatch.setattr(link, "open_channel", open_from_outside)
    return field


@asynccontextmanager
async def published(field):
    """Start the members, each with room for one step, and yield the addresses of their forwarded ports."""
    async with (
        field.together("ab", **{"resources.total": 1, "resources.worker_user": str(os.geteuid())}),
        open_proxy(field.address["a"]) as a,
        open_proxy(field.address["b"]) as b,
    ):
        with trio.fail_after(DEFAULT_TIMEOUT_SECONDS):
            yield a.address, b.address


def client_of(field, *addresses, role="operator", **options):
    return Client(*addresses, security=ClientSecurity(field.clients[role], NAME), **options)


def refuse_loss(member, reason):
    raise AssertionError(f"{member} is reported as lost: {reason}")


@pytest.mark.parametrize("namespace", ["default", "billing"])
@pytest.mark.release
async def test_live_logs_of_all_members_arrive_through_one(field, tmp_path, namespace):
    async with (
        published(field) as (address, _),
        client_of(field, address, namespace=namespace) as operator,
        client_of(field, address, namespace=namespace, role=f"{namespace}-viewer") as viewer,
    ):
        await operator.start(plan_of(FLOW), base=tmp_path, run_id="r")
        async with aclosing(viewer.logs("r", follow=True, lost=refuse_loss)) as followed:
            first = [await anext(followed), await anext(followed)]
            assert sorted((line.member, line.text) for line in first) == [("a", "begins"), ("b", "begins")]
            assert {line async for line in viewer.logs("r", lost=refuse_loss)} == set(first)
            slices = await viewer.log_slices(LogQuery("r"))
            assert [len(part.lines) for part in slices[:2]] == [1, 1]
            assert not any(part.warnings for part in slices)
            (tmp_path / "go").touch()
            assert [line.text async for line in followed] == ["ends", "ends"]

        async with client_of(field, address, namespace="other") as other:
            with pytest.raises(UnknownRun):
                await anext(other.logs("r"))


async def test_only_permitted_reads_are_relayed(field):
    async with published(field) as (address, _):
        security = ClientSecurity(field.clients["viewer"], NAME)
        async with open_channel(address, security=security, member="b") as channel:
            assert not (await channel.call("Workflows", "Workers", pb.WorkersRequest())).workers
            with pytest.raises(UsageError, match="Method not found"):
                await channel.call("Cluster", "RotateKeys", pb.KeysRequest())
        async with open_channel(address, security=security, member="nobody") as channel:
            with pytest.raises(NotReady, match="a does not know the address of nobody"):
                await channel.call("Workflows", "Workers", pb.WorkersRequest())

        security = ClientSecurity(field.clients["billing-operator"], NAME)
        async with open_channel(address, security=security, member="b") as channel:
            with pytest.raises(Denied, match="may not call Workflows/Workers"):
                await channel.call("Workflows", "Workers", pb.WorkersRequest())


async def test_keys_use_the_given_addresses_or_say_what_they_need(field):
    files = field.files
    credentials = {"tls_ca": str(files.authority), "tls_cert": str(files.certificate), "tls_key": str(files.key)}

    async def report(*servers):
        location = Location(servers=servers, **credentials)
        async with location.client() as client:
            return await cluster_keys(location, client, rotate=False)

    async with published(field) as (a, b):
        assert [status.member for status in (await report(a, b)).values()] == ["a", "b"]
        partial = await report(a)
        assert partial["a"].member == "a"
        assert "add an address of b to --server" in str(partial["b"])
