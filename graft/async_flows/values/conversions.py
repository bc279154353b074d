"""The values that a flow has converted its signals and requests to, until the journal has them.

A message is JSON, and the type that the flow names for it may have validators and defaults. Converting it again on
replay would draw a new `uuid4`, or apply the defaults of upgraded code to a message that was received long ago. So the
activation that first handles a message records the converted value, and a replay decodes that instead.

An activation can be lost, and another worker then records its own conversion. A `convert` entry in the journal tells
each cached coroutine which value was recorded, and one that has another value must be replayed.

The classes of a step's exception are recorded in the same way (`graft.async_flows.values.seen_classes`).
"""

from __future__ import annotations

from typing import Any, NamedTuple

import msgspec

from graft.plan.calls import MAX_CONVERTED_BYTES
from graft.plan.spilled import value_blobs
from graft.plan.tags import may_hold_tags


class CoroutineOutdated(Exception):
    """A cached coroutine has seen other values than a replay would, so it must be replaced."""


class _Conversion(NamedTuple):
    position: int  # of the event that delivered the message
    data: bytes  # the stored form of the value, as JSON


class Conversions:
    """The conversions of one execution that it has not read back from the journal yet."""

    def __init__(self) -> None:
        # By the ordinal of the wait, in the order of their positions.
        self._unconfirmed: dict[int, _Conversion] = {}

    def add(self, ordinal: int, position: int, stored: Any) -> bool:
        """Queue the stored form of a converted message. Return False if it is plain JSON, or cannot be recorded."""
        data = msgspec.json.encode(stored)
        if not may_hold_tags(data) or len(data) > MAX_CONVERTED_BYTES or value_blobs(data):
            return False
        self._unconfirmed[ordinal] = _Conversion(position, data)
        return True

    def add_json(self, ordinal: int, position: int, value: object) -> None:
        """Queue plain JSON, unless it is too large."""
        data = msgspec.json.encode(value)
        if len(data) <= MAX_CONVERTED_BYTES:
            self._unconfirmed[ordinal] = _Conversion(position, data)

    def confirm(self, ordinal: int, recorded: Any) -> None:
        """Compare a conversion with the recorded one. Raises CoroutineOutdated if they differ."""
        conversion = self._unconfirmed.pop(ordinal, None)
        if conversion is not None and msgspec.json.decode(conversion.data) != recorded:
            raise CoroutineOutdated

    def limit(self, seen: int, latest: int) -> int:
        """Return the position up to which the conversions after `seen` fit in one activation, at most `latest`."""
        size = 0
        for conversion in self._unconfirmed.values():
            if conversion.position > seen:
                size += len(conversion.data)
            if size > MAX_CONVERTED_BYTES:
                return min(latest, conversion.position - 1)
        return latest

    def between(self, seen: int, limit: int) -> dict[int, msgspec.Raw]:
        """Return the conversions for an activation that advances from the position `seen` to `limit`."""
        return {
            ordinal: msgspec.Raw(conversion.data)
            for ordinal, conversion in self._unconfirmed.items()
            if seen < conversion.position <= limit
        }
