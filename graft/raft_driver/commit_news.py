"""A leader's messages that only tell a follower the commit index. They wait a moment for entries that tell it, too.

Each message wakes the follower, and costs both sides nearly as much as an entry. Where commands come one by one, as in
a chain of steps, half of all messages were of this kind (decision 27). Raft allows any message to be late, so no
promise depends on this module.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from typing import Final

from graft.interfaces import Clock
from graft.raft.messages import AppendEntries, Heartbeat, Message, ReadIndexReply

HOLD_SECONDS: Final = 0.01


class CommitNews:
    """All messages of a member pass through here. `due`: when to call `release`, by the monotonic clock.

    Invariant: news is held for HOLD_SECONDS at most, and no other message to its follower overtakes it.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._held: dict[str, Heartbeat] = {}  # by follower
        self._awaited: dict[str, int] = {}  # by follower: the index that it has not been told of, and waits for
        self.due = math.inf

    def pass_on(self, messages: Iterable[Message]) -> list[Message]:
        """Returns what leaves now."""
        leaving: list[Message] = []
        for message in messages:
            target = message.target
            held = self._held.pop(target, None)
            if type(message) is Heartbeat and not message.round and target not in self._awaited:
                self._held[target] = message
                continue
            if isinstance(message, ReadIndexReply) and message.index:  # it reads when it has applied that much
                self._await(target, message.index)
            told = message.commit if isinstance(message, (AppendEntries, Heartbeat)) else 0
            if held is not None and held.commit > told:
                leaving.append(held)
            leaving.append(message)
            if self._awaited.get(target, math.inf) <= told:
                del self._awaited[target]
        self.due = min(self.due, self._clock.monotonic() + HOLD_SECONDS) if self._held else math.inf
        return leaving

    def hurry(self, follower: str, index: int) -> list[Message]:
        """`follower` waits for the entry `index`, which is committed. Returns what leaves now."""
        self._await(follower, index)
        held = self._held.pop(follower, None)
        return self.pass_on(() if held is None else (held,))

    def _await(self, follower: str, index: int) -> None:
        self._awaited[follower] = max(index, self._awaited.get(follower, 0))

    def release(self) -> list[Message]:
        """Returns all that is held."""
        held, self._held, self.due = self._held, {}, math.inf
        return list(held.values())
