"""A buffer of unwritten state changes, which readers consult before the store."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable
from functools import partial
from operator import itemgetter
from typing import cast

from graft.engine import Change, LazyChange

LazyValue = bytes | Callable[[], bytes | None] | None
_Layer = dict[str, dict[bytes, dict[bytes, LazyValue]]]


def _layer() -> _Layer:
    return defaultdict(partial(defaultdict, dict))


class Overlay:
    """Two layers of changes: the next write batch and the one being written.

    Keys are grouped by table and by their first eight bytes (usually the run id), so reading one run skips all others.
    """

    def __init__(self) -> None:
        self.next_bytes = 0  # added since the last batch started
        self.on_write: Callable[[list[Change]], None] | None = None  # observes each batch
        self._writing_bytes = 0
        self._next = _layer()
        self._writing: _Layer = {}

    def take(self, changes: Iterable[Change], lazy: Iterable[LazyChange] = ()) -> None:
        """Add changes. Each `lazy` one must be superseded by a regular change before `start_write`."""
        layer, size = self._next, 0
        for table, key, value in changes:
            layer[table][key[:8]][key] = value
            if value is not None:
                size += len(value)
        self.next_bytes += size
        for table, key, read in lazy:
            layer[table][key[:8]][key] = read

    def get(self, table: str, key: bytes) -> tuple[bool, bytes | None]:
        """Return `(True, value)` for a buffered change (None is a deletion), otherwise `(False, None)`."""
        for layer in (self._next, self._writing):
            bucket = layer.get(table, {}).get(key[:8])
            if bucket is not None and key in bucket:
                value = bucket[key]
                return True, value() if callable(value) else value
        return False, None

    def items(self, table: str, group: bytes | None = None) -> dict[bytes, bytes | None]:
        """Return a table's changes, optionally only for keys with the eight-byte prefix `group`."""
        changes = self.lazy_items(table, group)
        return {key: value() if callable(value) else value for key, value in changes.items()}

    def lazy_items(self, table: str, group: bytes | None = None) -> dict[bytes, LazyValue]:
        """Return the same changes as `items`, without evaluating lazy values."""
        merged: dict[bytes, LazyValue] = {}
        for layer in (self._writing, self._next):
            buckets = layer.get(table, {})
            if group is not None:
                merged.update(buckets.get(group, {}))
                continue
            for bucket in buckets.values():
                merged.update(bucket)
        return merged

    @property
    def bytes(self) -> int:
        """The total size of the unwritten values."""
        return self.next_bytes + self._writing_bytes

    def start_write(self) -> list[Change]:
        """Return the changes for the next write batch. They remain readable until `end_write`."""
        self._writing, self._next = self._next, _layer()
        self._writing_bytes, self.next_bytes = self.next_bytes, 0
        changes = [
            (table, key, value)
            for table, buckets in self._writing.items()
            for bucket in buckets.values()
            for key, value in bucket.items()
        ]
        assert not any(map(callable, map(itemgetter(2), changes))), "lazy changes were not drained"
        batch = cast("list[Change]", changes)
        if self.on_write is not None:
            self.on_write(batch)
        return batch

    def end_write(self) -> None:
        self._writing, self._writing_bytes = {}, 0

    def clear(self) -> None:
        """Discard all changes, after a snapshot replaced the state."""
        self._next, self._writing = _layer(), {}
        self.next_bytes = self._writing_bytes = 0

    def __bool__(self) -> bool:
        return bool(self._next)
