"""DNS discovery: address and SRV records, timeouts and the real resolvers."""

from __future__ import annotations

import socket
from collections.abc import AsyncIterator
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from graft.errors import DiscoveryError
from graft.member.discovery import DiscoveryContext, Peer
from graft.member.discovery.discovery import open_discovery
from graft.member.discovery.dns import LOOKUP_TIMEOUT_SECONDS, Dns, SystemResolver, make
from tests.support.discovery import FakeResolver, settings
from tests.support.waiting import DEFAULT_TIMEOUT_SECONDS


async def lookup(resolver: FakeResolver, record: str = "address") -> set[tuple[str, str]]:
    addresses = await Dns("graft", record, 7400, 1.0, resolver).lookup()
    assert {peer.source for peer in addresses} <= {"dns graft"}
    return {(peer.address, peer.id) for peer in addresses}


async def test_address_records_use_the_configured_port() -> None:
    resolver = FakeResolver()
    resolver.hosts["graft"] = ["10.0.0.1", "fd00::2"]
    assert await lookup(resolver) == {("10.0.0.1:7400", ""), ("[fd00::2]:7400", "")}


async def test_srv_records_provide_their_ports() -> None:
    resolver = FakeResolver()
    resolver.srv["graft"] = [("graft-0.graft.svc", 7400), ("graft-1.graft.svc", 7500)]
    assert await lookup(resolver, "srv") == {("graft-0.graft.svc:7400", ""), ("graft-1.graft.svc:7500", "")}


async def test_empty_response_clears_peers_but_failure_keeps_them(
    autojump_clock: MockClock,
) -> None:
    resolver = FakeResolver()
    resolver.hosts["graft"] = ["10.0.0.1"]
    async with open_discovery(settings(), source=Dns("graft", "address", 7400, 5.0, resolver)) as discovery:
        assert await discovery.first_look() == {Peer("10.0.0.1:7400", "", "dns graft")}
        resolver.broken.add("graft")
        await trio.sleep(6)
        assert discovery.problem == "graft cannot be looked up: server failure"
        assert len(discovery.peers) == 1
        resolver.broken.clear()
        resolver.hosts["graft"] = []
        await trio.sleep(60)
        assert (discovery.problem, discovery.peers) == (None, frozenset())


async def test_resolver_timeout_is_reported(autojump_clock: MockClock) -> None:
    resolver = FakeResolver()
    resolver.silent.add("graft")
    async with open_discovery(settings(), source=Dns("graft", "address", 7400, 5.0, resolver)) as discovery:
        assert await discovery.first_look() == frozenset()
        assert discovery.problem == f"cannot resolve graft: timed out after {LOOKUP_TIMEOUT_SECONDS:g} s"


async def test_lookup_runs_once_per_interval(autojump_clock: MockClock) -> None:
    resolver = FakeResolver()
    async with open_discovery(settings(), source=Dns("graft", "address", 7400, 5.0, resolver)):
        await trio.sleep(51)
    assert resolver.queries == 11


class Hosts(trio.abc.HostnameResolver):
    """A fake system resolver."""

    def __init__(self, error: int = 0, *addresses: str) -> None:
        self.error, self.addresses = error, addresses

    async def getaddrinfo(self, host: Any, port: Any, family: int = 0, type: int = 0, *_: Any, **__: Any) -> list[Any]:
        await trio.lowlevel.checkpoint()
        assert type == socket.SOCK_STREAM
        if self.error:
            raise socket.gaierror(self.error, "as the system says it")
        return [
            (socket.AF_INET6 if ":" in ip else socket.AF_INET, type, 6, "", (ip, 0, 0, 0) if ":" in ip else (ip, 0))
            for ip in self.addresses
        ]

    async def getnameinfo(self, sockaddr: Any, flags: int) -> tuple[str, str]:
        raise NotImplementedError


async def test_system_resolver_returns_ipv4_and_ipv6() -> None:
    trio.socket.set_custom_hostname_resolver(Hosts(0, "10.0.0.1", "fd00::1"))
    assert await SystemResolver().addresses("graft") == ["10.0.0.1", "fd00::1"]


async def test_system_resolver_distinguishes_unknown_names_from_failures() -> None:
    trio.socket.set_custom_hostname_resolver(Hosts(socket.EAI_NONAME))
    assert await SystemResolver().addresses("graft") == []
    trio.socket.set_custom_hostname_resolver(Hosts(socket.EAI_AGAIN))
    with pytest.raises(DiscoveryError, match="cannot resolve graft: as the system says it"):
        await SystemResolver().addresses("graft")


async def test_system_resolver_rejects_a_malformed_name() -> None:
    with pytest.raises(DiscoveryError, match="is not a host name"):
        await SystemResolver().addresses("a" * 64 + "ü.example")


@pytest.fixture
async def nameserver(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[tuple[str, int]]:
    """Serve DNS on loopback, with two SRV records for `_graft.example` and REFUSED for `refused.example`."""
    message = pytest.importorskip("dns.message")
    rrset = pytest.importorskip("dns.rrset")
    patient = pytest.importorskip("dns.asyncresolver").Resolver(configure=False)
    patient.timeout = patient.lifetime = DEFAULT_TIMEOUT_SECONDS
    monkeypatch.setattr("dns.asyncresolver.Resolver", lambda configure: patient)
    with trio.socket.socket(trio.socket.AF_INET, trio.socket.SOCK_DGRAM) as server:
        await server.bind(("127.0.0.1", 0))

        async def serve() -> None:
            while True:
                data, client = await server.recvfrom(4096)
                query = message.from_wire(data)
                answer = message.make_response(query)
                name = query.question[0].name.to_text()
                if name == "_graft.example.":
                    texts = ["0 0 7400 graft-0.example.", "0 0 7401 graft-1.example."]
                    answer.answer.append(rrset.from_text(name, 60, "IN", "SRV", *texts))
                else:
                    answer.set_rcode(5 if name == "refused.example." else 3)
                await server.sendto(answer.to_wire(), client)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(serve)
            yield server.getsockname()
            nursery.cancel_scope.cancel()


async def test_srv_records_come_from_dnspython_under_trio(nameserver: tuple[str, int]) -> None:
    resolver = SystemResolver((nameserver[0],), nameserver[1])
    with trio.fail_after(60):
        assert sorted(await resolver.services("_graft.example")) == [
            ("graft-0.example", 7400),
            ("graft-1.example", 7401),
        ]
        assert await resolver.services("nobody.example") == []
        with pytest.raises(DiscoveryError, match=r"cannot resolve the SRV records of refused\.example"):
            await resolver.services("refused.example")


def test_dns_name_is_required() -> None:
    with pytest.raises(DiscoveryError, match="requires a name"):
        make(DiscoveryContext(settings(kind="dns")))


def test_srv_without_dnspython_names_the_extra(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(__import__("sys").modules, "dns.asyncresolver", None)
    with pytest.raises(DiscoveryError, match=r"graft-flow\[dns\]"):
        make(DiscoveryContext(settings(kind="dns", dns__name="x", dns__record="srv")))
    assert make(DiscoveryContext(settings(kind="dns", dns__name="x"))).about == "dns: x (A and AAAA records)"
