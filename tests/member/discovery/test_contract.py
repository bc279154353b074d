"""The contract suite for all discovery sources."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from importlib import metadata
from pathlib import Path
from typing import Any

import pytest
import trio

from graft.errors import DiscoveryError
from graft.member.discovery import Peer
from graft.member.discovery.discovery import RunningDiscovery, open_discovery
from graft.member.discovery.kinds import GROUP, KINDS
from tests.support import waiting
from tests.support.discovery import WORLDS, MdnsWorld, PluginWorld, World, has_multicast, settings
from tests.support.waiting import DEFAULT_TIMEOUT_SECONDS

PLUGIN = "plugin"


class Entry:
    """An entry point of the group `graft.discovery`."""

    name = "plugin"
    value = "tests:plugin"

    def __init__(self, world: PluginWorld) -> None:
        self.world = world

    def load(self) -> Any:
        return lambda here: self.world.source


@pytest.fixture
async def world(
    request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[World]:
    kind = request.param
    if kind == "mdns":
        pytest.importorskip("zeroconf")
        if not has_multicast():
            pytest.skip("no multicast on this machine's loopback")
    async with trio.open_nursery() as nursery:
        made = WORLDS[kind](tmp_path, nursery)
        if isinstance(made, PluginWorld):
            monkeypatch.setattr(metadata, "entry_points", lambda group: [Entry(made)] if group == GROUP else [])
        yield made
        nursery.cancel_scope.cancel()


every_kind = pytest.mark.parametrize("world", [*KINDS, PLUGIN], indirect=True)
quick_kinds = pytest.mark.parametrize(  # skip slow mDNS where the code under test is shared
    "world", [kind for kind in (*KINDS, PLUGIN) if kind != "mdns"], indirect=True
)


def others(peers: frozenset[Any]) -> set[tuple[str, str]]:
    """Return the address and source-provided ID of every peer except the local member."""
    return {(peer.address, peer.id) for peer in peers if peer.address != MdnsWorld.OWN}


async def until(discovery: RunningDiscovery, *addresses: str) -> None:
    await waiting.until(lambda: {address for address, _ in others(discovery.peers)} == set(addresses))


@every_kind
async def test_peers_are_added_and_removed(world: World) -> None:
    await world.add("a", "127.0.0.1:7401")
    async with world.open() as discovery:
        await until(discovery, "127.0.0.1:7401")
        await world.add("b", "127.0.0.1:7402")
        await until(discovery, "127.0.0.1:7401", "127.0.0.1:7402")
        await world.remove("a")
        await until(discovery, "127.0.0.1:7402")
        assert {address for address, _ in others(discovery.peers)} == {"127.0.0.1:7402"}
        assert {identity for _, identity in others(discovery.peers)} <= {"b", ""}
        assert all(peer.source for peer in discovery.peers)
        assert discovery.problem is None


@every_kind
async def test_no_task_outlives_the_block(world: World) -> None:
    before = trio.lowlevel.current_statistics().tasks_living
    for _ in range(2):
        async with world.open() as discovery:
            await discovery.first_look()
        assert trio.lowlevel.current_statistics().tasks_living == before


@every_kind
async def test_cancellation_is_prompt(world: World) -> None:
    started = trio.current_time()
    with trio.move_on_after(0.05) as scope:
        async with world.open():
            await trio.sleep_forever()
    assert scope.cancelled_caught
    assert trio.current_time() - started < DEFAULT_TIMEOUT_SECONDS


@quick_kinds
async def test_body_exception_is_the_only_one_in_its_group(world: World) -> None:
    async def fail() -> None:
        async with world.open() as discovery:
            await discovery.first_look()
            raise KeyError("mine")

    with pytest.RaisesGroup(pytest.RaisesExc(KeyError, match="mine")):
        await fail()


class Flaky:
    about = "flaky"

    def __init__(self, failures: int) -> None:
        self.left = failures
        self.times: list[float] = []

    async def watch(self, report: Callable[[Any], None]) -> None:
        self.times.append(trio.current_time())
        if self.left:
            self.left -= 1
            raise DiscoveryError("nobody answers", hint="ask again")
        report(())
        await trio.sleep_forever()


async def test_failures_are_reported_and_retried_with_backoff(
    autojump_clock: trio.testing.MockClock, caplog: pytest.LogCaptureFixture
) -> None:
    source = Flaky(9)
    async with open_discovery(settings(), source=source, jitter=lambda: 1.0) as discovery:
        assert await discovery.first_look() == frozenset()
        assert discovery.problem is not None
        assert "nobody answers" in discovery.problem
        await trio.sleep(200)
        assert discovery.problem is None
    pauses = [round(later - earlier, 3) for earlier, later in zip(source.times, source.times[1:], strict=False)]
    assert pauses == [0.2, 0.4, 0.8, 1.6, 3.2, 6.4, 12.8, 25.6, 30.0]
    assert sum("nobody answers" in record.message for record in caplog.records) == 1  # not once per retry


@pytest.mark.parametrize("error", [ValueError("half a file"), ExceptionGroup("", [ValueError("half a file")])])
async def test_an_unexpected_error_is_retried_too(autojump_clock, caplog, error):
    first, second = Peer("a:1", source="file"), Peer("b:1", source="file")

    class Inventory:
        about = "the inventory"
        is_broken = True

        async def watch(self, report):
            if self.is_broken:
                report([first])
                raise error
            report([second])

    source = Inventory()
    async with open_discovery(settings(), source=source) as discovery:
        await trio.sleep(0.05)
        assert discovery.peers == {first}
        assert "ValueError('half a file')" in caplog.text
        source.is_broken = False
        await trio.sleep(1)
        assert (discovery.peers, discovery.problem) == ({second}, None)
