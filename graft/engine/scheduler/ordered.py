"""A sorted mapping whose updates stay cheap when it holds a whole backlog."""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Iterator, KeysView, Set
from itertools import chain, islice
from operator import itemgetter
from typing import Final

MAX_BLOCK: Final = 512


_last: Final = itemgetter(-1)


class Ordered[Name, Child]:
    """A mapping sorted by a number per entry, and then by name.

    The order is split into blocks, because removing the head of a single list would shift all the other entries.

    Invariant: no block is empty.
    """

    __slots__ = ("_blocks", "_children")

    def __init__(self) -> None:
        self._children: dict[Name, tuple[int, Child]] = {}
        self._blocks: list[list[tuple[int, Name]]] = []

    def names(self) -> KeysView[Name]:
        """Return the names in any order."""
        return self._children.keys()

    def get(self, name: Name) -> Child | None:
        entry = self._children.get(name)
        return None if entry is None else entry[1]

    def number(self, name: Name) -> int:
        return self._children[name][0]

    def put(self, name: Name, child: Child, number: int) -> None:
        assert name not in self._children, f"{name} is already queued"
        self._children[name] = (number, child)
        entry = (number, name)
        blocks = self._blocks
        if not blocks:
            blocks.append([entry])
            return
        # Entries usually move from the front to the back, which needs no search.
        at = len(blocks) - 1
        if blocks[at][-1] < entry:
            blocks[at].append(entry)
        else:
            at = bisect_left(blocks, entry, key=_last)
            insort(blocks[at], entry)
        if len(blocks[at]) > MAX_BLOCK:
            blocks.insert(at + 1, blocks[at][MAX_BLOCK // 2 :])
            del blocks[at][MAX_BLOCK // 2 :]

    def remove(self, name: Name) -> None:
        entry = (self._children.pop(name)[0], name)
        blocks = self._blocks
        at = 0 if len(blocks) == 1 else bisect_left(blocks, entry, key=_last)
        block = blocks[at]
        del block[0 if block[0] == entry else bisect_left(block, entry)]
        if not block:
            del blocks[at]

    def move(self, name: Name, number: int) -> None:
        """Change an entry's number, if it is present."""
        entry = self._children.get(name)
        if entry is not None and entry[0] != number:
            self.remove(name)
            self.put(name, entry[1], number)

    def first(self) -> tuple[int, Name]:
        """Return the number and name of the first entry, which must exist."""
        return self._blocks[0][0]

    def entries(self) -> Iterator[tuple[int, Name]]:
        """Yield `(number, name)` in order."""
        return chain.from_iterable(self._blocks)

    def entries_from(self, number: int, name: Name) -> Iterator[tuple[int, Name]]:
        """Yield `(number, name)` in order, from where this entry is or would be."""
        start = (number, name)
        for block in islice(self._blocks, bisect_left(self._blocks, start, key=_last), None):
            yield from block[bisect_left(block, start) :]

    def in_order(self) -> Iterator[tuple[int, Name, Child]]:
        """Yield `(number, name, child)` in order."""
        for number, name in self.entries():
            yield number, name, self._children[name][1]

    def first_in(self, names: Set[Name]) -> tuple[int, Name] | None:
        """Return the number and name of the first entry that is in `names`."""
        if self._children.keys().isdisjoint(names):  # linear in the smaller set
            return None
        name = next(filter(names.__contains__, map(_last, self.entries())))
        return self._children[name][0], name

    def __getitem__(self, name: Name) -> Child:
        return self._children[name][1]

    def __len__(self) -> int:
        return len(self._children)
