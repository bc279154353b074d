"""Discovery on the local network through multicast DNS (requires the `mdns` extra).

Each member announces a service instance `graft-DIGEST` (RFC 6763) with its addresses and port. The TXT record holds the
member id and cluster name. Instances of other clusters are ignored.

zeroconf uses asyncio. Its loop is confined to one Trio task, which is shielded for up to `GOODBYE_SECONDS` so that a
stopping member can withdraw its announcement.
"""

from __future__ import annotations

import hashlib
import ipaddress
import logging
import socket
from collections.abc import Callable
from typing import Any

import trio
from attrs import frozen

from graft.errors import DiscoveryError, DiscoveryUnfit
from graft.member.discovery.records import DiscoveryContext, Peer, ReportPeers
from graft.platform.sockets import join_host_port

RESOLVE_MS = 3000
GOODBYE_SECONDS = 5.0

log = logging.getLogger("graft.discovery")


@frozen
class Announcement:
    """A member's mDNS service record."""

    member: str
    cluster: str
    port: int
    addresses: tuple[str, ...]

    @property
    def instance(self) -> str:
        digest = hashlib.sha256(f"{self.cluster}\0{self.member}".encode()).hexdigest()
        return f"graft-{digest[:20]}"


@frozen
class Mdns:
    service_type: str
    interfaces: tuple[str, ...]
    own: Announcement

    @property
    def about(self) -> str:
        return f"mdns: {self.service_type} for cluster {self.own.cluster}"

    async def watch(self, report: ReportPeers) -> None:
        await _run_in_asyncio(_Browser(self, report).run)


class _Browser:
    """The asyncio side, which announces and browses until `stop` is set."""

    def __init__(self, mdns: Mdns, report: ReportPeers) -> None:
        self._mdns = mdns
        self._report = report
        self._peers: dict[str, Peer] = {}  # by instance
        self._lookups: set[Any] = set()  # tasks

    async def run(self, stop: Any) -> None:
        import asyncio

        from zeroconf import Error, InterfaceChoice
        from zeroconf.asyncio import AsyncServiceBrowser, AsyncZeroconf

        if unknown := sorted(set(self._mdns.interfaces) - set(_local_addresses())):  # zeroconf would leak a socket
            raise DiscoveryError(f"multicast is unavailable: no interface has the address {', '.join(unknown)}")
        try:
            network = AsyncZeroconf(interfaces=list(self._mdns.interfaces) or InterfaceChoice.All)
        except OSError as error:
            raise DiscoveryError(f"multicast is unavailable: {error}") from error
        stopped = asyncio.ensure_future(stop.wait())
        announced = asyncio.ensure_future(self._announce(network))
        browser = AsyncServiceBrowser(network.zeroconf, self._mdns.service_type, handlers=[self._on_change])
        self._report(self._peers.values())
        try:
            await asyncio.wait({announced, stopped}, return_when=asyncio.FIRST_COMPLETED)
            if announced.done():
                announced.result()
                await stopped
        except Error as error:
            detail = str(error) or type(error).__name__
            raise DiscoveryError(f"cannot announce {self._mdns.own.member} over mDNS: {detail}") from error
        finally:
            for task in (announced, stopped, *self._lookups):
                task.cancel()
            await browser.async_cancel()  # noqa: ASYNC102 - asyncio; the loop's task is shielded
            await network.async_unregister_all_services()  # noqa: ASYNC102
            await network.async_close()  # noqa: ASYNC102

    async def _announce(self, network: Any) -> None:
        """Register the service. Probing the name takes about a second (RFC 6762, section 8)."""
        await (await network.async_register_service(self._info()))

    def _info(self) -> Any:
        from zeroconf.asyncio import AsyncServiceInfo

        own = self._mdns.own
        return AsyncServiceInfo(
            self._mdns.service_type,
            f"{own.instance}.{self._mdns.service_type}",
            port=own.port,
            properties={"id": own.member, "cluster": own.cluster},
            parsed_addresses=list(own.addresses),
            server=f"{own.instance}.local.",
        )

    def _on_change(self, zeroconf: Any, service_type: str, name: str, state_change: Any) -> None:
        import asyncio

        if state_change.name == "Removed":
            if self._peers.pop(name, None) is not None:
                self._report(self._peers.values())
            return
        task = asyncio.get_running_loop().create_task(self._look_up(zeroconf, service_type, name))
        self._lookups.add(task)
        task.add_done_callback(self._lookups.discard)

    async def _look_up(self, zeroconf: Any, service_type: str, name: str) -> None:
        from zeroconf.asyncio import AsyncServiceInfo

        info = AsyncServiceInfo(service_type, name)
        if not await info.async_request(zeroconf, RESOLVE_MS):
            log.info("mdns: %s announces no address", name)
            return
        peer = parse_peer(info, self._mdns.own.cluster)
        if peer is None:
            self._peers.pop(name, None)
        else:
            self._peers[name] = peer
        self._report(self._peers.values())


def parse_peer(info: Any, cluster: str) -> Peer | None:
    """Convert a zeroconf `ServiceInfo` to a peer, or return None if it is incomplete or from another cluster."""
    properties = {key: value for key, value in info.decoded_properties.items() if value is not None}
    addresses = sorted(info.parsed_scoped_addresses(), key=_preference)
    if properties.get("cluster") != cluster or not addresses or not info.port:
        return None
    return Peer(join_host_port(addresses[0], info.port), properties.get("id", ""), "mdns")


def _preference(address: str) -> tuple[bool, bool, str]:
    """Sort IPv4 before IPv6, which may be link-local, and loopback last."""
    parsed = ipaddress.ip_address(address.partition("%")[0])
    return parsed.is_loopback, parsed.version == 6, address


async def _run_in_asyncio(run: Callable[[Any], Any]) -> None:
    """Call `run(stop)` in a dedicated asyncio loop, propagating its DiscoveryError.

    Cancellation sets `stop` and gives `run` time to finish.
    """
    import asyncio

    from graft.platform.asyncio_bridge import trio_asyncio

    stops: list[asyncio.Event] = []
    failures: list[DiscoveryError] = []  # re-raised outside the nursery, to avoid an exception group
    scope = trio.CancelScope(shield=True)

    async def host() -> None:
        with scope:
            async with trio_asyncio.open_loop() as loop:
                loop.set_exception_handler(_report)
                stops.append(asyncio.Event())
                try:
                    await trio_asyncio.aio_as_trio(run)(stops[0])
                except DiscoveryError as error:
                    failures.append(error)

    def stop() -> None:
        scope.deadline = trio.current_time() + GOODBYE_SECONDS
        if stops:
            stops[0].set()
        else:
            scope.cancel()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(_call_when_cancelled, stop)
        await host()
        nursery.cancel_scope.cancel()
    if failures:
        raise failures[0]


def _report(loop: Any, context: dict[str, Any]) -> None:
    """Log an unhandled task error, which would otherwise stop trio-asyncio's loop."""
    log.error("mdns: %s", context.get("message", "error in the event loop"), exc_info=context.get("exception"))


async def _call_when_cancelled(call: Callable[[], None]) -> None:
    try:
        await trio.sleep_forever()
    finally:
        call()


def make(context: DiscoveryContext) -> Mdns:
    try:
        import zeroconf  # noqa: F401
    except ImportError:
        hint = "pip install 'graft-flow[mdns]', or use another `discovery.kind`"
        raise DiscoveryUnfit("mDNS discovery requires zeroconf", hint=hint) from None
    settings = context.settings
    address = context.address or settings.transport.advertise_address
    host, _, port = address.rpartition(":") if address else ("", "", "")
    number = int(port) if port else settings.transport.listen_port
    interfaces = settings.discovery.mdns.interfaces
    own = Announcement(settings.node_id, settings.service_name, number, _addresses(host, interfaces))
    return Mdns(settings.discovery.mdns.service_type, interfaces, own)


def _addresses(host: str, interfaces: tuple[str, ...]) -> tuple[str, ...]:
    """Choose the addresses to announce: `host`, or else the configured interfaces, or else all interfaces."""
    plain = host.strip("[]")
    if plain and plain not in ("0.0.0.0", "::"):
        try:
            return (str(ipaddress.ip_address(plain)),)
        except ValueError:
            try:
                return tuple(sorted({str(info[4][0]) for info in socket.getaddrinfo(plain, None)}))
            except (OSError, UnicodeError) as error:
                raise DiscoveryError(f"cannot resolve the advertised host {plain}: {error}") from error
    if interfaces:
        return interfaces
    own = _local_addresses()
    return tuple(ip for ip in own if not ipaddress.ip_address(ip).is_loopback) or tuple(own)


def _local_addresses() -> list[str]:
    """Return the IP addresses of all local interfaces."""
    import ifaddr  # a dependency of zeroconf

    addresses = [entry.ip for adapter in ifaddr.get_adapters() for entry in adapter.ips]
    return [ip if isinstance(ip, str) else ip[0] for ip in addresses]
