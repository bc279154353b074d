"""Discovery from the A and AAAA records of a DNS name, or from its SRV records (requires the `dns` extra).

Addresses come from `getaddrinfo`. It cannot query SRV records, so those use dnspython. A name without records means no
peers, whereas a failed lookup leaves the known peers unchanged.
"""

from __future__ import annotations

import socket
from functools import partial
from typing import Protocol

import trio
from attrs import frozen

from graft.errors import DiscoveryError, DiscoveryUnfit
from graft.member.discovery.records import DiscoveryContext, Peer, ReportPeers
from graft.platform.sockets import join_host_port

LOOKUP_TIMEOUT_SECONDS = 10.0
NO_RECORDS = frozenset({socket.EAI_NONAME, getattr(socket, "EAI_NODATA", socket.EAI_NONAME)})


class Resolver(Protocol):
    async def addresses(self, name: str) -> list[str]:
        """Return the IP addresses of `name`, if any. Raises DiscoveryError if the lookup fails."""
        ...

    async def services(self, name: str) -> list[tuple[str, int]]:
        """Return the hosts and ports in the SRV records of `name`. Raises DiscoveryError if the lookup fails."""
        ...


@frozen
class SystemResolver:
    nameservers: tuple[str, ...] = ()  # for SRV records; defaults to /etc/resolv.conf
    port: int = 53

    async def addresses(self, name: str) -> list[str]:
        try:
            results = await trio.socket.getaddrinfo(name, None, type=socket.SOCK_STREAM)
        except OSError as error:  # gaierror, or an invalid name
            if error.errno in NO_RECORDS:
                return []
            raise DiscoveryError(f"cannot resolve {name}: {error.strerror or error}") from error
        except UnicodeError:
            raise DiscoveryError(f"{name} is not a host name") from None
        return [str(address[0]) for *_, address in results]

    async def services(self, name: str) -> list[tuple[str, int]]:
        from dns import asyncbackend, asyncresolver, exception, resolver

        try:
            client = asyncresolver.Resolver(configure=not self.nameservers)
            if self.nameservers:
                client.nameservers = list(self.nameservers)
                client.port = self.port
            resolve = partial(client.resolve, name, "SRV", backend=asyncbackend.get_backend("trio"))
            try:
                answer = await resolve()  # first, so that a broken search domain cannot hide a full name
            except resolver.NXDOMAIN, resolver.NoAnswer, resolver.NoNameservers, exception.Timeout:
                answer = await resolve(search=True)
        except resolver.NXDOMAIN, resolver.NoAnswer:
            return []
        except (exception.DNSException, OSError) as error:
            raise DiscoveryError(f"cannot resolve the SRV records of {name}: {error}") from error
        targets = [(record.target.to_text(omit_final_dot=True), record.port) for record in answer]
        return [(host, port) for host, port in targets if host != "."]  # "." means no service (RFC 2782)


@frozen
class Dns:
    name: str
    record: str  # address | srv
    port: int
    interval_seconds: float
    resolver: Resolver

    @property
    def about(self) -> str:
        return f"dns: {self.name} ({'SRV' if self.record == 'srv' else 'A and AAAA'} records)"

    async def watch(self, report: ReportPeers) -> None:
        while True:
            with trio.move_on_after(LOOKUP_TIMEOUT_SECONDS) as scope:
                report(await self.lookup())
            if scope.cancelled_caught:
                raise DiscoveryError(f"cannot resolve {self.name}: timed out after {LOOKUP_TIMEOUT_SECONDS:g} s")
            await trio.sleep(self.interval_seconds)

    async def lookup(self) -> frozenset[Peer]:
        if self.record == "srv":
            results = await self.resolver.services(self.name)
        else:
            results = [(host, self.port) for host in await self.resolver.addresses(self.name)]
        return frozenset(Peer(join_host_port(host, port), "", f"dns {self.name}") for host, port in results)


def make(context: DiscoveryContext, resolver: Resolver | None = None) -> Dns:
    discovery = context.settings.discovery
    if not discovery.dns.name:
        raise DiscoveryUnfit("DNS discovery requires a name", hint="set `discovery.dns.name`")
    if discovery.dns.record == "srv" and resolver is None:
        try:
            import dns.asyncresolver  # noqa: F401
        except ImportError:
            hint = "pip install 'graft-flow[dns]', or use `discovery.dns.record = \"address\"`"
            raise DiscoveryUnfit("SRV records need dnspython", hint=hint) from None
    return Dns(
        discovery.dns.name, discovery.dns.record, discovery.dns.port, discovery.interval, resolver or SystemResolver()
    )
