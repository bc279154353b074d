"""Member discovery: `static`, `dns`, `mdns`, `kubernetes`, `auto` and plugins."""

from __future__ import annotations

from graft.member.discovery.discovery import RunningDiscovery, open_discovery
from graft.member.discovery.kinds import GROUP, choose, make_source
from graft.member.discovery.records import (
    DiscoveryContext,
    Peer,
    PeerChange,
    PeerSource,
    PeerSourceFactory,
    ReportPeers,
)

# Aliases for backward compatibility.
Discovery = RunningDiscovery
Here = DiscoveryContext
Report = ReportPeers
Source = PeerSource
SourceFactory = PeerSourceFactory

__all__ = [
    "GROUP",
    "Discovery",
    "DiscoveryContext",
    "Here",
    "Peer",
    "PeerChange",
    "PeerSource",
    "PeerSourceFactory",
    "Report",
    "ReportPeers",
    "RunningDiscovery",
    "Source",
    "SourceFactory",
    "choose",
    "make_source",
    "open_discovery",
]
