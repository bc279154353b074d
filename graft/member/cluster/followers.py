"""Follower progress, which only the leader knows and other members query from it."""

from __future__ import annotations

from typing import Final

import msgspec

from graft.engine.driver.host import Host
from graft.transport.rpc import PeerRpc
from graft.transport.rpc_endpoint import RpcRequest

KIND: Final = "followers"
REQUEST_SECONDS: Final = 1.0

ProgressByMember = dict[str, tuple[int, float | None]]
"""Each member's match index and the seconds since its last message.

Silence is counted from the start of the term at the earliest. Older versions report None for such members.
"""

_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(ProgressByMember).decode


class Followers:
    """The client and server of the follower progress RPC."""

    def __init__(self, host: Host, rpc: PeerRpc) -> None:
        self._driver, self._rpc = host.driver, rpc
        rpc.on(KIND, self._receive)

    def local_progress(self) -> ProgressByMember:
        """Return the followers' progress, which is empty unless this member is the leader."""
        status = self._driver.status()
        if status.role != "leader":
            return {}
        progress: ProgressByMember = {
            follower.id: (follower.match, follower.heard_seconds) for follower in status.followers
        }
        return progress | {status.id: (status.last, 0.0)}

    async def query_leader(self) -> ProgressByMember:
        """Query the leader. The result is empty if it is unknown, unreachable or too old."""
        leader, progress = self._driver.leader, self.local_progress()
        if progress or leader is None:
            return progress
        reply = await self._rpc.call(leader, KIND, b"", REQUEST_SECONDS)
        return {} if reply.refused else _decode(reply.body)

    def _receive(self, request: RpcRequest) -> None:
        progress = self.local_progress()
        self._rpc.reply(request, _encode(progress), refused="" if progress else "not_leader")
