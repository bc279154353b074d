"""A client checks its server's version once, before its first request."""

import pytest
import trio
from attrs import evolve

from graft import Client
from graft.engine.commands import FLOOR_VERSION
from graft.errors import Rejected
from graft.member.embedded.socket_server import SingleMember
from graft.transport.compatibility import FLOOR_RELEASE, check_server
from graft_dsl import compile_text
from tests.apps.attached import open_standalone

PLAN = compile_text("name = 'f'\nnodes.a.value = 1").plan


@pytest.fixture
def reported(monkeypatch):
    """The fields that replace those of the server's status. `calls` counts the requests for it."""
    status = SingleMember.status
    state = {"fields": {}, "calls": 0}

    async def patched(self):
        state["calls"] += 1
        return evolve(await status(self), **state["fields"])

    monkeypatch.setattr(SingleMember, "status", patched)
    return state


async def test_an_old_server_gets_no_request_except_those_that_upgrade_it(tmp_path, reported):
    async with open_standalone(tmp_path) as member, Client(member.address) as client:
        reported["fields"] = {"cluster_version": FLOOR_VERSION - 1, "graft_version": "0.9.0"}
        for request in (lambda: client.start(PLAN, alias="a"), lambda: client.cancel("r"), client.list):
            with pytest.raises(Rejected, match=r"runs Graft 0\.9\.0, but this client needs"):
                await request()
        assert (await client.status()).graft_version == "0.9.0"
        assert await client.members()
        reported["fields"] = {}
        assert not await client.list()


async def test_concurrent_requests_share_one_check(tmp_path, reported):
    async with open_standalone(tmp_path) as member, Client(member.address) as client:
        reported["calls"] = 0
        async with trio.open_nursery() as nursery:
            for _ in range(5):
                nursery.start_soon(client.start, PLAN)
        assert len(await client.list()) == 5
    assert reported["calls"] == 1


@pytest.mark.parametrize(
    ("address", "release", "step"),
    [
        ("a:1", FLOOR_RELEASE, "graft member finalize-upgrade"),
        ("a:1", "0.9.0", "stop all members"),
        ("unix:/data/socket", "0.9.0", "owns this data directory"),
    ],
)
def test_the_refusal_names_the_upgrade_step(address, release, step):
    check_server(address, release, FLOOR_VERSION)
    with pytest.raises(Rejected) as refusal:
        check_server(address, release, FLOOR_VERSION - 1)
    assert step in refusal.value.hint
