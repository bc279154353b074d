"""Sans-IO request/reply matching between members. `graft.transport.rpc` adds an awaitable call.

Replies can be lost, so the caller is responsible for timeouts.

Requests and replies share the peer stream with Raft messages. They can be lost, duplicated or delayed, and callers
retry, so every request must be idempotent. `incarnation` is a random id of the calling process, used to discard replies
meant for its predecessor.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

from attrs import define

from graft.raft.messages import Message
from graft.raft.records import Number, RaftRecord


class RpcRequest(RaftRecord, tag=64):
    """A request with a msgpack `body` for the handler of `kind`. `number` is unique within the calling process."""

    source: str
    target: str
    incarnation: Number
    number: Number
    kind: str
    body: bytes


class RpcReply(RaftRecord, tag=65):
    """The reply to request `number`. On rejection, `refused` is the reason code and `leader` a redirect hint."""

    source: str
    target: str
    incarnation: Number
    number: Number
    body: bytes = b""
    refused: str = ""
    text: str = ""
    leader: str = ""


RpcMessage = RpcRequest | RpcReply


Handler = Callable[[RpcRequest], None]


class RpcTransport(Protocol):
    """A transport that carries RPC messages as well as Raft messages."""

    def send(self, *messages: Message | RpcMessage) -> None: ...


@define(eq=False)
class _Pending:
    """A request that is awaiting its reply."""

    target: str
    take: Callable[[RpcReply], None]


class RpcEndpoint:
    """The RPC state of one process. `incarnation` distinguishes its requests from those of earlier processes."""

    def __init__(self, member: str, incarnation: int, transport: RpcTransport) -> None:
        self._member, self._incarnation, self._transport = member, incarnation, transport
        self._handlers: dict[str, Handler] = {}
        self._pending: dict[int, _Pending] = {}
        self._number = 0

    def on(self, kind: str, handler: Handler) -> None:
        """Register the handler for a request kind. It must not block, but may reply later."""
        self._handlers[kind] = handler

    def receive(self, message: RpcMessage) -> None:
        if isinstance(message, RpcRequest):
            handler = self._handlers.get(message.kind)
            if handler is None:
                self.reply(
                    message, refused="unknown_kind", text=(f"this version of Graft does not know {message.kind!r}")
                )
            else:
                handler(message)
        elif message.incarnation == self._incarnation:
            pending = self._pending.pop(message.number, None)
            if pending is not None:  # otherwise the request was abandoned
                pending.take(message)

    def request(self, target: str, kind: str, body: bytes, take: Callable[[RpcReply], None]) -> int:
        """Send a request and return its number. The callback runs inside `receive`, if a reply ever arrives."""
        number = self._number = self._number + 1
        self._pending[number] = _Pending(target, take)
        self._send(RpcRequest(self._member, target, self._incarnation, number, kind, body))  # may re-enter `ask`
        return number

    def _no_answer(self, target: str, number: int) -> RpcReply:
        return RpcReply(target, self._member, self._incarnation, number, refused="no_answer")

    def notify(self, target: str, kind: str, body: bytes) -> None:
        """Send a best-effort request and ignore the reply."""
        self._number += 1
        self._send(RpcRequest(self._member, target, self._incarnation, self._number, kind, body))

    def give_up(self, number: int) -> None:
        """Complete a request with a `no_answer` rejection, if it is still pending."""
        if pending := self._pending.pop(number, None):
            pending.take(self._no_answer(pending.target, number))

    def give_up_on(self, target: str) -> None:
        """Complete all pending requests to `target` with a `no_answer` rejection."""
        for number in [number for number, pending in self._pending.items() if pending.target == target]:
            self.give_up(number)

    def reply(
        self, request: RpcRequest, body: bytes = b"", *, refused: str = "", text: str = "", leader: str = ""
    ) -> None:
        source, number = request.source, request.number
        self._send(RpcReply(self._member, source, request.incarnation, number, body, refused, text, leader))

    def _send(self, message: RpcMessage) -> None:
        if message.target == self._member:
            self.receive(message)
        else:
            self._transport.send(message)
