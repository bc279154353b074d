"""A recovery or a restore leaves one cluster running, and a drill on a copy stops nobody."""

from __future__ import annotations

import shutil
from contextlib import asynccontextmanager

import pytest
import trio

from graft.errors import UsageError
from graft.member.discovery.dns import Dns
from graft.member.embedded.engine import open_embedded
from graft.member.server.cluster import Factory
from graft.member.server.recovery import recover
from graft.member.server.restore import restore
from graft.use_cases.cluster.server_process import root_cause
from graft.use_cases.connections.data_directory import has_owner
from tests.member.server.harness import lazy_hosts, steady_members  # noqa: F401
from tests.member.server.test_lifecycle import field  # noqa: F401
from tests.support.discovery import FakeResolver, KubernetesWorld
from tests.support.steady_clock import steady_clock  # noqa: F401
from tests.support.waiting import DEFAULT_TIMEOUT_SECONDS, never, until

# ruff: noqa: F811

ALONE = {"discovery.peers": []}


async def refusal(opening):
    try:
        with trio.fail_after(DEFAULT_TIMEOUT_SECONDS):
            async with opening:
                pytest.fail("the member served")
    except* UsageError as group:
        error = root_cause(group)
    return error


async def kill(field, name):
    field.scopes[name].cancel()
    await until(lambda: not has_owner(str(field.base / name)))


async def lose_quorum(field):
    async with field.together("abc"):
        pass
    return (await recover(field.base / "a")).cluster


async def test_old_members_exit_if_the_recovered_one_is_at_its_recorded_address(field):
    cluster = await lose_quorum(field)

    async def come_back(name):
        error = await refusal(field.open(name, **ALONE))
        assert f"a at {field.address['a']} was recovered as {cluster}" in error.message
        assert "empty the data directory" in error.hint

    async with field.open("a"), trio.open_nursery() as nursery:
        nursery.start_soon(come_back, "b")
        nursery.start_soon(come_back, "c")


@pytest.mark.matrix
@pytest.mark.parametrize("kind", ["static", "dns", "kubernetes"])
async def test_old_member_exits_if_discovery_finds_the_recovered_one(field, tmp_path, monkeypatch, kind):
    await lose_quorum(field)
    field.move("a")
    if kind == "dns":
        resolver = FakeResolver()
        resolver.srv["graft"] = [("127.0.0.1", int(field.address["a"].rpartition(":")[2]))]
        source = Dns("graft", "srv", 7400, 1.0, resolver)
    if kind == "kubernetes":
        world = KubernetesWorld(tmp_path)
        await world.add("a", field.address["a"])
        source = world.source()
    if kind != "static":
        monkeypatch.setattr("graft.member.discovery.discovery.make_source", lambda context: source)
    settings = field.settings("b", "abc", **{"discovery.kind": kind, "discovery.dns.name": "graft"})
    async with field.open("a"):
        assert f"a at {field.address['a']} was recovered" in (await refusal(Factory(settings).open())).message


@pytest.mark.release
async def test_members_restart_during_a_drill_that_their_discovery_finds(field, tmp_path):
    drill = {"storage.directory": str(tmp_path / "drill"), "transport.listen_port": field.address["d"].split(":")[1]}
    async with field.together("abc"):
        await kill(field, "a")
        shutil.copytree(tmp_path / "a", tmp_path / "drill", ignore=shutil.ignore_patterns("socket"))
        cluster = (await recover(tmp_path / "drill")).cluster
        async with field.open("a", **drill, **ALONE), field.open("a"):
            await kill(field, "c")
            async with field.open("c") as restarted:
                await until(restarted.warnings)
                assert f"a at {field.address['d']} belongs to another cluster, {cluster}" in restarted.warnings()[0]
        assert not field.ended


@pytest.mark.release
async def test_restored_member_does_not_serve_beside_its_old_cluster(field, tmp_path):
    async with field.together("abc") as serving:
        async with field.client("a") as client:
            with open(tmp_path / "backup", "wb") as target:  # noqa: ASYNC230 - a test
                await client.backup(target)
        await kill(field, "c")
        shutil.rmtree(tmp_path / "c")
        restore(tmp_path / "backup", tmp_path / "c")
        for _ in range(2):
            error = await refusal(field.open("c", "abc"))
            assert f"belongs to another cluster, {serving['a'].identity.cluster}" in error.message
            assert "rejoin" in error.hint
            assert "`discovery`" in error.hint
        async with field.open("c", **ALONE) as staging:
            assert staging.warnings() == ()
        # It has served, so it may hold the only copy of something.
        async with field.open("c"), field.client("c") as client:
            await until(lambda: any(f"b at {field.address['b']} belongs to another" in line for line in field.lines))
            assert any(f"b at {field.address['b']}" in text for text in (await client.status()).warnings)


async def test_directory_of_local_runs_does_not_serve_beside_a_cluster(field, tmp_path):
    async with open_embedded(tmp_path / "b"):
        pass
    async with field.open("a", "a"):
        assert "would found a second cluster" in (await refusal(field.open("b"))).message


async def test_peer_is_reported_while_it_belongs_to_another_cluster(field, monkeypatch):
    monkeypatch.setattr("graft.member.server.other_clusters.SERVING_INTERVAL_SECONDS", 0.05)
    async with field.open("a", "a") as serving:
        async with field.open("b", "b", **ALONE):
            await until(serving.warnings)
        await until(lambda: not serving.warnings())

        # Watching an empty member does not invite it.
        async with trio.open_nursery() as nursery:
            nursery.start_soon(field.wait_to_be_added, "c", ["executor"])
            await until(lambda: any("no cluster found" in line for line in field.lines))
            await never(lambda: serving.member.has("c"), 1)
            nursery.cancel_scope.cancel()


async def test_restart_does_not_wait_for_a_silent_peer(field, monkeypatch):
    @asynccontextmanager
    async def silent_peer():
        (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
        async with listener:
            yield f"127.0.0.1:{listener.socket.getsockname()[1]}"

    async with field.together("abc"), silent_peer() as address:
        await kill(field, "c")
        monkeypatch.setattr("graft.member.server.prober.PROBE_TIMEOUT_SECONDS", 1e6)
        monkeypatch.setattr("graft.member.server.other_clusters.MAX_WAIT_SECONDS", 1e6)
        with trio.fail_after(DEFAULT_TIMEOUT_SECONDS):
            async with field.open("c", **{"discovery.peers": [address]}) as restarted:
                assert restarted.has_joined
