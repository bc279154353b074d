"""The handler for `Cluster/Join`."""

from __future__ import annotations

from typing import Any

from graft.config.settings import ROLES
from graft.errors import UsageError
from graft.member.cluster.member import ClusterMember
from graft.member.server.background import known_addresses
from graft.member.server.prober import Prober
from graft.transport.calls import Caller
from graft.transport.proto import graft_pb2 as pb


class JoinHandler:
    def __init__(self, prober: Prober, member: ClusterMember) -> None:
        self._prober, self._member = prober, member

    async def __call__(self, request: Any, caller: Caller) -> Any:
        """Add the caller and return the cluster id and member addresses. Raises UsageError, Denied or Rejected."""
        self._prober.check(request, caller)
        self._prober.check_release(request)
        if request.role not in ROLES:
            raise UsageError(
                f"a member cannot join as {request.role[:80]!r}", hint="expected voter, executor or standby"
            )
        await self._member.changes.join(request.member, request.incarnation, request.role, request.address)
        addresses = known_addresses(self._member) | {self._member.id: self._prober.profile.address}
        members = [pb.MemberView(id=id, address=address) for id, address in sorted(addresses.items())]
        return pb.JoinReply(cluster=self._prober.identity.cluster, members=members)
