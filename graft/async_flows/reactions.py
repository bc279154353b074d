"""The fields that a flow has published and its replies, until an activation has recorded them.

They are not calls, and the journal does not list them. Each has the position of the event that caused it, and belongs
to the activation that advances `seen` past that position. So a replay sends none again, and a lost outcome loses none.
"""

from __future__ import annotations

from typing import NamedTuple

import msgspec
from attrs import Factory, define

from graft.errors import UsageError
from graft.plan.calls import MAX_PUBLISHED_BYTES, MAX_REPLY_BYTES, Reply, published_size


@define
class _Reaction:
    """What the flow has sent in response to one event."""

    published: dict[str, msgspec.Raw] = Factory(dict)
    replies: list[Reply] = Factory(list)
    reply_bytes: int = 0
    set_aside: dict[int, str] = Factory(dict)


class Sent(NamedTuple):
    """The part of an activation that comes from `Reactions`."""

    published: dict[str, msgspec.Raw]
    replies: tuple[Reply, ...]
    set_aside: dict[int, str]

    def size(self) -> int:
        """Return the bytes that it adds to an activation."""
        return sum(map(len, self.published.values())) + sum(len(reply.value) + len(reply.id) for reply in self.replies)


class Reactions:
    """The reactions of one execution. The limits ignore what is recorded, so a replay meets the same ones."""

    def __init__(self) -> None:
        # What no activation has recorded yet, by position and in that order.
        self._unrecorded: dict[int, _Reaction] = {}
        # All the fields that this execution has published, to enforce the limit on their size.
        # Publishing more replaces the dict, so a caller may keep it.
        self.fields: dict[str, bytes] = {}

    def publish(self, position: int, fields: dict[str, bytes]) -> None:
        """Add JSON fields. Raises UsageError if the state would be too large."""
        merged = self.fields | fields
        if (size := published_size(merged)) > MAX_PUBLISHED_BYTES:
            problem = f"the published state would have {size} bytes; the limit is {MAX_PUBLISHED_BYTES}"
            raise UsageError(problem, hint="publish a summary, and return the rest in a reply")
        self.fields = merged
        self._at(position).published |= {name: msgspec.Raw(value) for name, value in fields.items()}

    def reply(self, position: int, reply: Reply) -> None:
        """Add a reply. Raises UsageError if it is too large."""
        reaction = self._at(position)
        size = len(reply.value)
        if reaction.reply_bytes + size > MAX_REPLY_BYTES:
            others = f", and the others since the last step {reaction.reply_bytes}" if reaction.reply_bytes else ""
            raise UsageError(f"the reply has {size} bytes{others}; the limit is {MAX_REPLY_BYTES}")
        reaction.reply_bytes += size
        reaction.replies.append(reply)

    def set_aside(self, position: int, ordinal: int, problem: str) -> None:
        """Add the reason why the signal of a wait does not reach the flow."""
        self._at(position).set_aside[ordinal] = problem

    def _at(self, position: int) -> _Reaction:
        return self._unrecorded.setdefault(position, _Reaction())

    def discard(self, seen: int) -> None:
        """Forget what is recorded."""
        while self._unrecorded and (position := next(iter(self._unrecorded))) <= seen:
            del self._unrecorded[position]

    def limit(self, latest: int) -> int:
        """Return the position up to which the replies fit in one activation, which is `latest` if all do."""
        size = 0
        for position, reaction in self._unrecorded.items():
            size += reaction.reply_bytes
            if size > MAX_REPLY_BYTES:
                return position - 1
        return latest

    def up_to(self, limit: int) -> Sent:
        """Return what the flow has sent up to the position `limit`, and is not recorded yet."""
        reactions = [reaction for position, reaction in self._unrecorded.items() if position <= limit]
        published = {name: value for reaction in reactions for name, value in reaction.published.items()}
        replies = tuple(reply for reaction in reactions for reply in reaction.replies)
        set_aside = {ordinal: problem for reaction in reactions for ordinal, problem in reaction.set_aside.items()}
        return Sent(published, replies, set_aside)
