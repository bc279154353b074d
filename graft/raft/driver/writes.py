"""The queue of Raft writes, and of the messages held until they are synced.

The core's flow control bounds both: followers receive a limited window, the leader limits uncommitted bytes, and each
held message is a reply to a received one.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator

from graft.raft import effects as fx
from graft.raft.messages import Message


class WriteQueue:
    """Pending writes and held messages, both in ticket order. `newest` is the last ticket queued."""

    def __init__(self) -> None:
        self._queue: deque[fx.Persist | fx.SwitchToSnapshot] = deque()
        self._held: deque[tuple[int, Message]] = deque()
        self._synced = 0
        self.newest = 0
        self.purge_to = 0

    def enqueue(self, write: fx.Persist | fx.SwitchToSnapshot) -> None:
        self._queue.append(write)
        self.newest = write.ticket

    def is_synced(self, ticket: int) -> bool:
        return ticket <= self._synced

    @property
    def switch(self) -> fx.SwitchToSnapshot | None:
        """The snapshot switch at the head of the queue, if any."""
        first = self._queue[0] if self._queue else None
        return first if isinstance(first, fx.SwitchToSnapshot) else None

    @property
    def is_due(self) -> bool:
        """True if a `Persist` is at the head of the queue."""
        return bool(self._queue) and isinstance(self._queue[0], fx.Persist)

    @property
    def has_repairs(self) -> bool:
        """True if a queued write replaces a damaged entry."""
        return any(isinstance(write, fx.Persist) and write.repaired for write in self._queue)

    def take(self) -> fx.Persist:
        """Dequeue and merge the writes that can share a transaction. The ticket is 0 if there are none."""
        writes: list[fx.Persist] = []
        while self._queue and isinstance(first := self._queue[0], fx.Persist):
            self._queue.popleft()
            writes.append(first)
        if len(writes) == 1:
            return writes[0]
        return fx.merge(writes) if writes else fx.Persist(0)

    def take_switch(self) -> fx.SwitchToSnapshot:
        switch = self._queue.popleft()
        assert isinstance(switch, fx.SwitchToSnapshot), switch
        return switch

    @property
    def is_empty(self) -> bool:
        return not self._queue and not self._held

    def hold(self, message: Message, after: int) -> bool:
        """Hold `message` until ticket `after` is synced. Return False if it can be sent now."""
        if self.is_synced(after):
            return False
        self._held.append((after, message))
        return True

    def drop_held(self) -> None:
        self._held.clear()

    def mark_synced(self, ticket: int) -> Iterator[Message]:
        """Record that writes up to `ticket` are synced, and yield the messages that this releases."""
        self._synced = max(self._synced, ticket)
        while self._held and self._held[0][0] <= self._synced:
            yield self._held.popleft()[1]
