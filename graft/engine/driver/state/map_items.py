"""The stored items of a map.

Large item lists are spilled in pages, so that a step loads only the page with its item. Names and fingerprints stay in
the state, because every member needs them to apply a log entry or to name a step.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Iterator
from functools import cached_property
from typing import Any, Final

import msgspec

from graft.plan.spilled import Write, decode_stored, fingerprint, item_reference, spill

PAGE_BYTES: Final = 256 << 10

_raw_list = msgspec.json.Decoder(list[msgspec.Raw]).decode


class _StoredItems(msgspec.Struct, array_like=True):
    """The stored form of map items. `names` is present only with `each_key`.

    If they are spilled, `items` has a reference to each page, and `starts` the index of each page's first item.
    For the last three fields, see `graft.engine.driver.state.reassigned_keys`.
    """

    keys: list[str] | None
    items: msgspec.Raw
    names: list[str] | None = None
    starts: list[int] = []
    fingerprints: list[str] = []
    labels: list[str] = []
    absent: dict[str, str] = {}
    former: dict[int, list[str]] = {}


class MapItems:
    """The lazily decoded items of a map.

    `keys` is set for a map over a table. `names`, used in paths, are the `each_key` results or else the keys.
    """

    def __init__(self, data: bytes) -> None:
        self._stored = stored = msgspec.json.decode(data, type=_StoredItems)
        self.keys = stored.keys
        self.names = stored.keys if stored.names is None else stored.names
        # What stands for each position in idempotency keys. Beyond the end of this list, the position itself does.
        self.labels = stored.labels
        # The fingerprints of the items that only earlier lists had, by their labels.
        self.absent = stored.absent
        # The other labels that each position has had in this scope. Its undo reverses their effects too.
        self.former = stored.former

    @cached_property
    def _items(self) -> list[msgspec.Raw]:
        return _raw_list(self._stored.items)  # paths need only the keys

    def __len__(self) -> int:
        return len(self._stored.fingerprints or self._items)

    def identities(self, *, by_name: bool) -> list[str]:
        """Return the names of the items, or the fingerprints of their JSON."""
        return list(self.names or ()) if by_name else list(map(self._fingerprint, range(len(self))))

    def displaced_by(self, new: MapItems) -> Iterator[tuple[int, bool]]:
        """Yield the position of each item that `new` replaces or moves, and whether it has moved."""
        by_name = self.names is not None and new.names is not None
        after = new.identities(by_name=by_name)
        present = set(after)
        for position, item in enumerate(self.identities(by_name=by_name)):
            is_displaced = after[position] != item if position < len(after) else item in present
            if is_displaced:
                yield position, item in present

    def _fingerprint(self, index: int) -> str:
        return self._stored.fingerprints[index] if self._stored.starts else fingerprint(bytes(self._items[index]))

    def digest(self, index: int) -> str:
        """Return a short identity of an item: the hash of its name, or of its JSON."""
        return self._fingerprint(index) if self.names is None else fingerprint(self.names[index].encode())

    @cached_property
    def positions(self) -> dict[str, int]:
        """The index of each item, by its `digest`."""
        return {self.digest(index): index for index in range(len(self))}

    @cached_property
    def ordinals(self) -> dict[str, int]:
        """The position of each item of a table, by its key."""
        return {key: ordinal for ordinal, key in enumerate(self.keys or ())}

    def item(self, index: int, decode: Callable[[bytes], Any] = decode_stored) -> Any:
        if not (starts := self._stored.starts):
            return decode(bytes(self._items[index]))
        page = bisect_right(starts, index) - 1
        return item_reference(bytes(self._items[page]), index - starts[page], self._fingerprint(index))

    def label(self, index: int) -> str:
        return self.labels[index] if index < len(self.labels) else str(index)

    def with_labels(self, labels: list[str], absent: dict[str, str], former: dict[int, list[str]]) -> bytes:
        """Return the stored form with other labels."""
        return msgspec.json.encode(msgspec.structs.replace(self._stored, labels=labels, absent=absent, former=former))

    def index(self, index: int) -> int | str:
        return index if self.keys is None else self.keys[index]


def encode_items(items: list[Any] | dict[str, Any], names: list[str] | None = None) -> tuple[bytes, int]:
    """Return the stored form of a map's items, and their count."""
    keys, values = (list(items), list(items.values())) if isinstance(items, dict) else (None, items)
    return msgspec.json.encode((keys, values) if names is None else (keys, values, names)), len(values)


def spill_items(data: bytes, write: Write) -> bytes:
    """Move the items of a stored form to the blob store."""
    stored = msgspec.json.decode(data, type=_StoredItems)
    pages, size = list[list[msgspec.Raw]](), PAGE_BYTES
    for index, item in enumerate(_raw_list(stored.items)):
        if size + len(item) > PAGE_BYTES:
            stored.starts.append(index)
            pages.append([])
            size = 0
        pages[-1].append(item)
        stored.fingerprints.append(fingerprint(bytes(item)))
        size += len(item)
    stored.items = msgspec.Raw(b"[%b]" % b",".join(spill(msgspec.json.encode(page), write) for page in pages))
    return msgspec.json.encode(stored)
