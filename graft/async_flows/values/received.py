"""The results that a flow has received, so that it can pass them on in the form in which they were recorded.

A replay recognizes a call by the digest of its encoded arguments. But decoding a result and encoding it again need not
give the same bytes in every process. A pickle depends on the order of sets and on which objects are shared, and a newer
library may have added a field to a model.

Each result is therefore encoded once more when it is received. If a part of it then differs from its record, that
object is remembered. A call that passes the same object, which still encodes as it did on receipt, gets the recorded
form instead. An object that the flow has changed or built is encoded as usual, so a real difference is still found.
"""

from __future__ import annotations

import weakref
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from hashlib import blake2b
from typing import Any, NamedTuple

import msgspec

from graft.values import Decoder
from graft.values.encoding import Substitute


class _Part(NamedTuple):
    """A received object that does not encode as it was recorded."""

    # The form in which its step has recorded it.
    recorded: Any
    # The hash of the form in which this process encoded it on receipt.
    fingerprint: bytes
    # A weak reference that removes this record, or else the object. Either keeps another object from taking its `id`.
    reference: object


Restored = dict[int, tuple[object, Any]]
"""The objects that a decoder has restored from tags, each with its tag, by their `id`."""


@contextmanager
def watching(decoder: Decoder) -> Iterator[Restored]:
    """Collect the objects that a decoder restores during the block."""
    restored: Restored = {}

    def collect(value: object, tag: Any) -> None:
        restored[id(value)] = (value, tag)

    decoder.on_restored = collect
    try:
        yield restored
    finally:
        decoder.on_restored = None


class ReceivedValues:
    """The parts of one execution's results and params that do not encode as they were recorded. Usually none do."""

    def __init__(self) -> None:
        self._parts: dict[int, _Part] = {}

    def add(self, value: object, restored: Restored, encode: Callable[[object, Substitute], object]) -> None:
        """Note how `value` encodes now. `restored` has its parts, and `encode` encodes it without storing anything."""

        def compare(part: object, tag: Any) -> Any:
            if id(part) not in restored:
                return tag
            _, recorded = restored[id(part)]
            if tag != recorded:
                self._parts[id(part)] = _Part(recorded, _fingerprint(tag), self._reference_to(part))
            return recorded

        if restored:
            # A user's codec may raise anything. That is reported if the flow does pass the value on.
            with suppress(Exception):
                encode(value, compare)

    def substitute(self, value: object, tag: Any) -> Any:
        """Return the recorded form of a received object that is unchanged, or else `tag`, its present form."""
        part = self._parts.get(id(value))
        if part is not None and part.fingerprint == _fingerprint(tag):
            return part.recorded
        return tag

    def clear(self) -> None:
        self._parts.clear()

    def _reference_to(self, value: object) -> object:
        parts = self._parts
        key = id(value)
        try:
            return weakref.ref(value, lambda _: parts.pop(key, None))
        except TypeError:
            return value


def _fingerprint(tag: Any) -> bytes:
    return blake2b(msgspec.json.encode(tag), digest_size=16).digest()
