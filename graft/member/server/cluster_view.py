"""The prober's view of the running cluster."""

from __future__ import annotations

from typing import Final

from graft.errors import Rejected
from graft.member.cluster.member import ClusterMember
from graft.transport.peers import PeerHub

CONFIRM_SECONDS: Final = 1.0  # timeout for confirming a replacement with the leader


class KnownCluster:
    """The production `ClusterView`. `member` is None until this process has joined a cluster."""

    def __init__(self, hub: PeerHub) -> None:
        self._hub = hub
        self.member: ClusterMember | None = None

    @property
    def leader(self) -> str | None:
        return None if self.member is None else self.member.host.driver.leader

    def record_address(self, member: str, address: str) -> None:
        """Dial a member at the address that it reported, which may be newer than the local log.

        Without a leader the local membership may be stale too, so unknown members are also accepted.
        """
        local = self.member
        if local is not None and (local.has(member) or self.leader is None):
            self._hub.set_address(member, address)
        self._hub.dial_now(member)

    async def find_duplicate(self, member: str, incarnation: int, process: int) -> str:
        return await self._hub.find_duplicate(member, incarnation, process)

    async def removal_reason(self, member: str, incarnation: int) -> str:
        """Confirm with the leader first, since a lagging member may not know about a recent join."""
        local = self.member
        if local is None or _has_incarnation(local, member, incarnation):
            return ""
        try:
            await local.runs.fresh(CONFIRM_SECONDS)
        except Rejected:
            return ""
        status = local.host.driver.status()
        if _has_incarnation(local, member, incarnation) or status.configuration_index > status.applied:
            return ""
        if local.has(member):
            return f"{member} was replaced by another data directory; wipe this one"
        return f"{member} was removed from the cluster"


def _has_incarnation(local: ClusterMember, member: str, incarnation: int) -> bool:
    entry = local.configuration.find(member)
    return entry is not None and entry.incarnation == incarnation
