"""A client that has seen the result of a forced failover never returns to the old cluster."""

from contextlib import nullcontext

import pytest

from graft.client import Client
from graft.client.link import Link
from graft.errors import Rejected, Unreachable
from graft.transport.health import Health
from graft.transport.limits import Limits
from graft.transport.lineage import Lineage
from graft.transport.proto import graft_pb2 as pb
from graft.transport.server import open_server
from tests.support.services import make_services


def serve(cluster, *superseded):
    health = Health(has_region=lambda: True, lineage=lambda: Lineage(cluster, superseded))
    return open_server(make_services(), listen=["127.0.0.1:0"], health=health)


async def get(channel, _):
    await channel.call("Workflows", "Get", pb.GetRequest())
    return channel.address


async def start(channel, _):
    async with channel.messages("Workflows", "StartMany") as stream:
        await stream.closed.wait()


async def test_the_old_cluster_rejects_only_clients_of_the_new_one(nursery):
    def connect(*addresses):
        return Link(addresses, nursery, security=None, limits=Limits(), retry_seconds=0)

    async with serve("first") as old, serve("third", "first", "second") as new:
        link = connect(*new.addresses, *old.addresses)
        assert await link.retry(get) == new.addresses[0]
        link.fail_over(await link.channel())
        for request in (get, start):
            with pytest.raises(Unreachable, match="a forced failover has replaced"):
                await request(await link.channel(), 0)
        assert await link.retry(get) == new.addresses[0]
        assert await connect(*old.addresses).retry(get) == old.addresses[0]


@pytest.mark.parametrize("later", [(), (8,)])
@pytest.mark.parametrize("is_forced", [False, True])
async def test_a_watch_resumes_unless_a_forced_failover_reused_its_cursor(is_forced, later):
    lineage, seen = Lineage("second", ("first",)), []

    async def watch(request, caller):
        nonlocal lineage
        for seq in later if request.after else (7,):
            yield pb.EventView(seq=seq)
        if not request.after:
            lineage = Lineage("third", ("first", "second")) if is_forced else lineage
            raise Rejected("stopping", reason="stopping")

    services = make_services()
    services["Workflows"]["Watch"] = watch
    async with (
        open_server(services, listen=["127.0.0.1:0"], health=Health(lineage=lambda: lineage)) as server,
        Client(*server.addresses) as client,
    ):
        with pytest.raises(Rejected, match="forced failover") if is_forced else nullcontext():
            async for event in client.watch("run"):
                seen.append(event.seq)
    assert seen == ([7] if is_forced else [7, *later])
