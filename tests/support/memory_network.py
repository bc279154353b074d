"""An in-process network whose links can be cut, paused and delayed.

A healthy link delivers synchronously. A delayed link buffers messages in a bounded FIFO queue, which `run` drains.
"""

from __future__ import annotations

import math
from collections import defaultdict, deque
from collections.abc import Callable

import trio
from attrs import Factory, define

from graft.raft.messages import Message
from graft.transport.rpc_endpoint import RpcMessage

MAX_QUEUED = 1024  # messages per link; the oldest is dropped

Receive = Callable[[Message | RpcMessage], None]


@define
class _Link:
    """A one-way link. `queued` holds (due time, message) pairs, and `dropped` counts overflows."""

    is_cut: bool = False
    delay_seconds: float = 0.0
    queued: deque[tuple[float, Message | RpcMessage]] = Factory(lambda: deque(maxlen=MAX_QUEUED))
    dropped: int = 0


class MemoryNetwork:
    """A network of in-process members. `run` is only needed for delayed links."""

    def __init__(self) -> None:
        self._members: dict[str, Receive] = {}
        self._links: defaultdict[tuple[str, str], _Link] = defaultdict(_Link)
        self._changed = trio.Event()

    def join(self, member: str, receive: Receive) -> None:
        """Set the non-blocking callback that receives the messages for `member`."""
        self._members[member] = receive

    def leave(self, member: str) -> None:
        """Drop all further messages to `member`."""
        self._members.pop(member, None)

    def transport(self, member: str) -> MemoryTransport:
        return MemoryTransport(self, member)

    # Links

    def cut(self, source: str, target: str) -> None:
        """Drop messages from `source` to `target`, including those in flight."""
        link = self._links[source, target]
        link.is_cut = True
        link.queued.clear()

    def isolate(self, member: str) -> None:
        for other in set(self._members) - {member}:
            self.cut(member, other)
            self.cut(other, member)

    def delay(self, source: str, target: str, seconds: float) -> None:
        """Set a link's latency. `math.inf` holds messages until the latency changes again."""
        link = self._links[source, target]
        link.delay_seconds = seconds
        now = trio.current_time()
        link.queued = deque(((min(due, now + seconds), message) for due, message in link.queued), MAX_QUEUED)
        self._deliver(link, now)
        self._changed.set()

    def hold(self, member: str) -> None:
        """Buffer all messages to and from `member` until `heal`."""
        for other in set(self._members) - {member}:
            self.delay(member, other, math.inf)
            self.delay(other, member, math.inf)

    def heal(self) -> None:
        """Restore all links and deliver the held messages."""
        for (source, target), link in list(self._links.items()):
            link.is_cut = False
            self.delay(source, target, 0.0)

    # Messages

    def send(self, source: str, message: Message | RpcMessage) -> None:
        link = self._links[source, message.target]
        if link.is_cut:
            return
        if not link.delay_seconds and not link.queued:
            self._dispatch(message)
            return
        link.dropped += len(link.queued) == MAX_QUEUED
        link.queued.append((trio.current_time() + link.delay_seconds, message))
        self._changed.set()

    def _dispatch(self, message: Message | RpcMessage) -> None:
        receive = self._members.get(message.target)
        if receive is not None:
            receive(message)

    def _deliver(self, link: _Link, now: float) -> None:
        while link.queued and link.queued[0][0] <= now:
            self._dispatch(link.queued.popleft()[1])

    async def run(self) -> None:
        """Deliver delayed messages, until cancelled."""
        while True:
            self._changed = trio.Event()
            now = trio.current_time()
            for link in list(self._links.values()):
                self._deliver(link, now)
            due = min((link.queued[0][0] for link in self._links.values() if link.queued), default=math.inf)
            with trio.move_on_at(due):
                await self._changed.wait()


class MemoryTransport:
    """A member's `graft.interfaces.Transport` on a `MemoryNetwork`."""

    def __init__(self, network: MemoryNetwork, member: str) -> None:
        self._network, self._member = network, member

    def send(self, *messages: Message | RpcMessage) -> None:
        for message in messages:
            self._network.send(self._member, message)
