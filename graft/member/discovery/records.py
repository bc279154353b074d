"""The interface that discovery methods implement.

A `PeerSource` always reports the full set of peers. `RunningDiscovery` keeps it, and handles retries.

Reports are only hints: they may include this member, dead members and members of other clusters. An address is
identified when it is probed (see `graft.member.server.prober`).
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Mapping
from typing import Protocol

from attrs import Factory, frozen

from graft.config import Settings
from graft.interfaces import Peer as Peer

ReportPeers = Callable[[Iterable[Peer]], None]
"""A non-blocking callback that receives the full current set of peers."""


class PeerSource(Protocol):
    """A discovery method. Plugins provide one through the `graft.discovery` entry point group."""

    @property
    def about(self) -> str:
        """A description for logs, such as `dns: graft.example.org`."""
        ...

    async def watch(self, report: ReportPeers) -> None:
        """Call `report` whenever the peers change, until cancelled or no more changes are possible.

        Raises:
            DiscoveryError: On a transient failure. It is logged, the known peers remain, and `watch` is called again
                after a backoff. Any other exception is treated in the same way.
        """
        ...


@frozen
class DiscoveryContext:
    """The inputs to a source factory. `address` is this member's advertised `host:port`, or empty if unknown."""

    settings: Settings
    address: str = ""
    environ: Mapping[str, str] = Factory(lambda: dict(os.environ))


PeerSourceFactory = Callable[[DiscoveryContext], PeerSource]
"""The type of a `graft.discovery` entry point. It raises DiscoveryUnfit if the method is unusable."""
