"""Static discovery, `auto` selection, plugins, missing extras and offline mDNS tests."""

from __future__ import annotations

import sys
from importlib import metadata
from pathlib import Path
from typing import Any

import pytest
import trio

import graft.member.discovery
from graft.config import Settings, load
from graft.errors import DiscoveryError
from graft.member.discovery import DiscoveryContext, Peer
from graft.member.discovery.discovery import open_discovery
from graft.member.discovery.kinds import KINDS, choose, make_source
from graft.member.discovery.mdns import Announcement, Mdns, _run_in_asyncio, parse_peer
from graft.member.discovery.mdns import make as make_mdns
from graft.member.discovery.static import parse
from tests.support.discovery import WORLDS, settings

DISCOVERY = Path(graft.member.discovery.__file__).parent
POD = {"KUBERNETES_SERVICE_HOST": "10.96.0.1"}


def test_every_kind_has_a_module_settings_and_a_world() -> None:
    modules = {path.stem for path in DISCOVERY.glob("*.py") if "\ndef make(" in path.read_text()}
    assert modules - {*KINDS} == set(), "without a section in DiscoverySettings nobody can choose them"
    assert {*KINDS} - modules == set(), (
        "settings of a kind without graft/member/discovery/KIND.py with a function `make`"
    )
    assert {*KINDS, "plugin"} == WORLDS.keys(), "a world in tests/support/discovery.py lets the contract test a kind"


def test_static_addresses() -> None:
    texts = ["10.0.0.1:1", "a=10.0.0.2:2", "[fd00::1]:3"]
    assert [(peer.id, peer.address) for peer in parse(texts)] == [
        ("", "10.0.0.1:1"),
        ("a", "10.0.0.2:2"),
        ("", "[fd00::1]:3"),
    ]


def load_settings(**flags: Any) -> Settings:
    return load(flags={key.replace("__", "."): value for key, value in flags.items()}, host_name="me").settings


@pytest.mark.parametrize(
    ("flags", "environ", "has_zeroconf", "kind", "reason"),
    [
        ({"discovery__peers": "a:1", "discovery__dns__name": "x"}, POD, True, "static", "`discovery.peers`"),
        ({"discovery__dns__name": "x"}, POD, True, "dns", "`discovery.dns.name`"),
        ({}, POD, True, "kubernetes", "KUBERNETES_SERVICE_HOST"),
        ({}, {}, True, "static", "loopback"),
        ({"transport__listen_host": "10.0.0.1"}, {}, True, "mdns", "zeroconf is installed"),
        ({"transport__listen_host": "10.0.0.1"}, {}, False, "static", "not installed"),
    ],
)
def test_auto_selects_a_kind_with_a_reason(
    flags: dict[str, Any], environ: dict[str, str], has_zeroconf: bool, kind: str, reason: str
) -> None:
    chosen, expected_reason = choose(load_settings(**flags), environ, has_zeroconf=has_zeroconf)
    assert chosen == kind
    assert reason in expected_reason


def test_auto_logs_its_choice(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO", "graft.discovery")
    source = make_source(DiscoveryContext(settings(kind="auto", peers="a:1"), environ={}))
    assert source.about == "static: 1 configured addresses"
    assert "using static discovery: `discovery.peers` is set" in caplog.text


class Entry:
    name = "consul"
    value = "acme_consul:make"

    def load(self) -> Any:
        raise ImportError("no module named acme_consul")


def test_unknown_kind_lists_the_available_kinds(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(metadata, "entry_points", lambda group: [Entry()])
    known = ", ".join(sorted({"auto", "consul", *KINDS}))
    with pytest.raises(DiscoveryError, match=rf"unknown discovery method `consol`(.|\n)*{known}"):
        make_source(DiscoveryContext(settings(kind="consol"), environ={}))


def test_plugin_load_failure_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(metadata, "entry_points", lambda group: [Entry()])
    with pytest.raises(DiscoveryError, match=r"`consul` \(acme_consul:make\) cannot be loaded"):
        make_source(DiscoveryContext(settings(kind="consul"), environ={}))


@pytest.mark.parametrize("kind", ["consol", "mdns", "kubernetes", "dns"])
def test_unusable_discovery_is_a_configuration_error(monkeypatch: pytest.MonkeyPatch, kind: str) -> None:
    """With exit code 1, systemd would restart the member forever."""
    monkeypatch.setitem(sys.modules, "zeroconf", None)
    with pytest.raises(DiscoveryError) as caught:
        make_source(DiscoveryContext(settings(kind=kind), environ={}))
    assert caught.value.exit_code == 2


def test_mdns_without_zeroconf_names_the_extra(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "zeroconf", None)
    with pytest.raises(DiscoveryError, match=r"graft-flow\[mdns\]"):
        make_mdns(DiscoveryContext(settings(kind="mdns"), environ={}))


@pytest.mark.parametrize(
    ("address", "port", "addresses"), [("10.1.2.3:7401", 7401, ("10.1.2.3",)), ("[fd00::1]:7402", 7402, ("fd00::1",))]
)
def test_mdns_announces_the_advertised_address(address: str, port: int, addresses: tuple[str, ...]) -> None:
    pytest.importorskip("zeroconf")
    own = make_mdns(DiscoveryContext(settings(kind="mdns"), address, {})).own
    assert (own.member, own.cluster, own.port, own.addresses) == ("me", "graft", port, addresses)


def test_mdns_rejects_a_malformed_host() -> None:
    pytest.importorskip("zeroconf")
    with pytest.raises(DiscoveryError, match=r"cannot resolve the advertised host 10\.0\.0\.\.2"):
        make_mdns(DiscoveryContext(settings(kind="mdns"), "10.0.0..2:7401", {}))


def test_mdns_expands_a_wildcard_address() -> None:
    pytest.importorskip("zeroconf")
    own = make_mdns(DiscoveryContext(settings(kind="mdns"), "0.0.0.0:7401", {})).own
    assert own.addresses
    assert "0.0.0.0" not in own.addresses


class Info:
    """A fake zeroconf service record."""

    port: int | None = 7400

    def __init__(self, properties: dict[str, str | None], *addresses: str) -> None:
        self.decoded_properties = properties
        self.addresses = addresses

    def parsed_scoped_addresses(self) -> list[str]:
        return list(self.addresses)


def test_an_mdns_instance_of_the_cluster_is_a_peer() -> None:
    info = Info({"id": "a", "cluster": "graft"}, "fe80::1%eth0", "127.0.0.1", "10.0.0.1")
    assert parse_peer(info, "graft") == Peer("10.0.0.1:7400", "a", "mdns")
    assert parse_peer(info, "other") is None
    assert parse_peer(Info({"id": "a", "cluster": "graft"}), "graft") is None
    assert parse_peer(Info({"id": "a", "cluster": None}, "10.0.0.1"), "graft") is None


def test_mdns_instances_differ_by_member_and_cluster() -> None:
    made = {Announcement(m, c, 1, ()).instance for m, c in (("a", "b"), ("b", "a"), ("a", "a"), ("ab", ""), ("", "ab"))}
    assert len(made) == 5
    assert all(len(instance) <= 63 for instance in made)


async def test_mdns_on_a_non_local_address_is_reported() -> None:
    pytest.importorskip("zeroconf")
    source = Mdns("_graft._tcp.local.", ("192.0.2.1",), Announcement("a", "b", 1, ("192.0.2.1",)))
    before = trio.lowlevel.current_statistics().tasks_living
    with trio.fail_after(60):
        async with open_discovery(settings(), source=source) as discovery:
            await discovery.first_look()
            assert discovery.problem is not None
            assert "multicast is unavailable" in discovery.problem
    assert trio.lowlevel.current_statistics().tasks_living == before


async def test_asyncio_task_failure_is_only_logged(caplog: pytest.LogCaptureFixture) -> None:
    import asyncio
    import gc

    running = trio.Event()

    async def fail() -> None:
        raise ValueError("in a task that nobody waits for")

    async def run(stop: asyncio.Event) -> None:
        task = asyncio.get_running_loop().create_task(fail())
        await asyncio.sleep(0)
        await asyncio.sleep(0)
        del task
        gc.collect()
        running.set()
        await stop.wait()

    with trio.fail_after(60):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(_run_in_asyncio, run)
            await running.wait()
            await trio.testing.wait_all_tasks_blocked()
            nursery.cancel_scope.cancel()
    assert "in a task that nobody waits for" in caplog.text


async def test_other_threads_keep_their_own_asyncio() -> None:
    import asyncio

    running = trio.Event()

    async def run(stop: asyncio.Event) -> None:
        running.set()
        await stop.wait()

    async def kind_of_loop() -> str:
        await asyncio.sleep(0)
        return type(asyncio.get_running_loop()).__module__

    with trio.fail_after(60):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(_run_in_asyncio, run)
            await running.wait()
            loop_kind = await trio.to_thread.run_sync(lambda: asyncio.run(kind_of_loop()))
            nursery.cancel_scope.cancel()
    assert not loop_kind.startswith("trio_asyncio")
