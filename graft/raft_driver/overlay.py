"""State changes on their way to the store: read before the store, newest first."""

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
    """Two layers: what the next turn will write, and what the turn under way is writing.

    Keys are grouped by table and by their first eight bytes (the run, in most tables), so that a read of one run skips
    the changes of all others.
    """

    def __init__(self) -> None:
        self.next_bytes = 0  # that were put since the last turn began
        self._writing_bytes = 0
        self._next = _layer()
        self._writing: _Layer = {}

    def take(self, changes: Iterable[Change], lazy: Iterable[LazyChange] = ()) -> None:
        """Each of the `lazy` ones has to be followed by a change of its key before `begin_write`."""
        layer, size = self._next, 0
        for table, key, value in changes:
            layer[table][key[:8]][key] = value
            if value is not None:
                size += len(value)
        self.next_bytes += size
        for table, key, read in lazy:
            layer[table][key[:8]][key] = read

    def get(self, table: str, key: bytes) -> tuple[bool, bytes | None]:
        """`(True, value)` for a change under way (None: a deletion), `(False, None)` if the store has the newest
        value."""
        for layer in (self._next, self._writing):
            bucket = layer.get(table, {}).get(key[:8])
            if bucket is not None and key in bucket:
                value = bucket[key]
                return True, value() if callable(value) else value
        return False, None

    def items(self, table: str, group: bytes | None = None) -> dict[bytes, bytes | None]:
        """The changes of a table, or only those whose keys begin with the eight bytes `group`."""
        changes = self.lazy_items(table, group)
        return {key: value() if callable(value) else value for key, value in changes.items()}

    def lazy_items(self, table: str, group: bytes | None = None) -> dict[bytes, LazyValue]:
        """The same for callers that need only a few of the values."""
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
        """Of all values that are not in the store yet."""
        return self.next_bytes + self._writing_bytes

    def begin_write(self) -> list[Change]:
        """The changes for the next turn; they stay readable until `end_write`."""
        self._writing, self._next = self._next, _layer()
        self._writing_bytes, self.next_bytes = self.next_bytes, 0
        changes = [
            (table, key, value)
            for table, buckets in self._writing.items()
            for bucket in buckets.values()
            for key, value in bucket.items()
        ]
        assert not any(map(callable, map(itemgetter(2), changes))), "the state was not drained: see `take`"
        return cast("list[Change]", changes)

    def end_write(self) -> None:
        self._writing, self._writing_bytes = {}, 0

    def clear(self) -> None:
        """A snapshot replaced the state: forget its changes."""
        self._next, self._writing = _layer(), {}
        self.next_bytes = self._writing_bytes = 0

    def __bool__(self) -> bool:
        return bool(self._next)
