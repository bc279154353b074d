"""A set of queues ("lines"), each ordered by position."""

from __future__ import annotations

from collections.abc import Hashable, Iterator
from itertools import islice

from graft.engine.scheduler.ordered import Ordered


class ReadyQueue[Line: Hashable, Item: Hashable]:
    """Queues whose order depends only on positions, never on insertion order.

    Invariant: an item is in at most one line, and empty lines are dropped.
    """

    def __init__(self) -> None:
        self._lines: dict[Line, Ordered[Item, None]] = {}
        self._length = 0

    def push(self, line: Line, item: Item, position: int) -> None:
        waiting = self._lines.get(line)
        if waiting is None:
            waiting = self._lines[line] = Ordered()
        waiting.put(item, None, position)
        self._length += 1

    def head(self, line: Line) -> tuple[int, Item]:
        """Return the first position and item of a non-empty line."""
        return self._lines[line].first()

    def pop(self, line: Line) -> Item:
        _, item = self._lines[line].first()
        self._remove(line, item)
        return item

    def discard(self, line: Line, item: Item) -> bool:
        """Remove `item` from `line`, and return whether it was there."""
        is_present = line in self._lines and item in self._lines[line].names()
        if is_present:
            self._remove(line, item)
        return is_present

    def _remove(self, line: Line, item: Item) -> None:
        waiting = self._lines[line]
        waiting.remove(item)
        self._length -= 1
        if not waiting:
            del self._lines[line]

    def count(self, line: Line) -> int:
        return len(self._lines.get(line, ()))

    def waiting(self, line: Line, limit: int | None = None) -> list[tuple[int, Item]]:
        """Return a line's first `(position, item)` pairs in order, or all of them."""
        return list(islice(self._lines[line].entries(), limit)) if line in self._lines else []

    def lines(self) -> list[Line]:
        """Return the non-empty lines in creation order."""
        return list(self._lines)

    def is_empty(self) -> bool:
        return not self._lines

    def has_line(self, line: Line) -> bool:
        return line in self._lines

    def __contains__(self, item: Item) -> bool:
        return any(item in line.names() for line in self._lines.values())

    def __len__(self) -> int:
        return self._length

    def __iter__(self) -> Iterator[Item]:
        for line in self._lines.values():
            yield from line.names()
