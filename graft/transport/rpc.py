"""Awaitable requests between members."""

from __future__ import annotations

import trio

from graft.transport.rpc_endpoint import RpcEndpoint, RpcReply


class PeerRpc(RpcEndpoint):
    """An `RpcEndpoint` for use from Trio tasks."""

    async def call(self, target: str, kind: str, body: bytes, seconds: float) -> RpcReply:
        """Return the reply from `target`, or a `no_answer` rejection if the request times out or is abandoned."""
        replied, replies = trio.Event(), list[RpcReply]()

        def on_reply(reply: RpcReply) -> None:
            replies.append(reply)
            replied.set()

        number = self.request(target, kind, body, on_reply)
        try:
            with trio.move_on_after(seconds):
                await replied.wait()
        finally:
            self._pending.pop(number, None)
        return replies[0] if replies else self._no_answer(target, number)
