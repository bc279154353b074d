"""Discovery from a fixed list: `peers = ["10.0.0.1:7400", "graft-1=10.0.0.2:7400"]`."""

from __future__ import annotations

from collections.abc import Sequence

from attrs import frozen

from graft.member.discovery.records import DiscoveryContext, Peer, ReportPeers

NAME = "static"


@frozen
class Static:
    peers: tuple[Peer, ...]

    @property
    def about(self) -> str:
        return f"{NAME}: {len(self.peers)} configured addresses"

    async def watch(self, report: ReportPeers) -> None:
        report(self.peers)


def make(context: DiscoveryContext) -> Static:
    return Static(parse(context.settings.discovery.peers))


def parse(peers: Sequence[str]) -> tuple[Peer, ...]:
    """Parse entries of the form `[id=]host:port`."""
    parsed = []
    for text in peers:
        member, _, address = text.rpartition("=")
        parsed.append(Peer(address, member, NAME))
    return tuple(parsed)
