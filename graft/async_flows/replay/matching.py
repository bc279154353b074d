"""Matching of the calls in a journal with those that the function has made.

A call is recognized by its name and the digest of its arguments, and only among equal ones by its branch and order.
Numbering calls would exchange results whenever branches start in another order, as they do when a flow iterates over a
set.

A sleep has no result, and libraries for retries draw its length at random. So it is first recognized by the calls that
precede it, and then matches even if its length differs.

An upgrade that changes a sleep in progress is refused, since the change would have no effect.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterator
from typing import NamedTuple

from graft.plan.calls import Call


class _Entry[T](NamedTuple):
    call: Call
    item: T
    keys: list[Hashable]


class UnrecordedCalls[T]:
    """The calls that a function has made and that its journal does not list yet, each with an item of the caller's."""

    def __init__(self) -> None:
        # The calls by their number, which is the order in which they were made.
        self._calls: dict[int, _Entry[T]] = {}
        # The numbers of the calls that have each key. The inner dicts are ordered sets, and are never empty.
        self._numbers: dict[Hashable, dict[int, None]] = {}
        # The number of each item's call.
        self._number_of: dict[T, int] = {}
        self._next_number = 0

    def __iter__(self) -> Iterator[T]:
        """Yield the items in the order in which their calls were made."""
        return (entry.item for entry in self._calls.values())

    def add(self, call: Call, item: T, *, is_timer: bool) -> None:
        number = self._next_number
        self._next_number += 1
        keys = _keys(call, is_timer=is_timer)
        self._calls[number] = _Entry(call, item, keys)
        self._number_of[item] = number
        for key in keys:
            self._numbers.setdefault(key, {})[number] = None

    def find(self, recorded: Call) -> T | None:
        """Return the item of the call that best matches a recorded one, or None if none matches."""
        for key in _keys(recorded, is_timer=not recorded.template):
            if key in self._numbers:
                return self._calls[next(iter(self._numbers[key]))].item
        return None

    def closest(self, recorded: Call) -> T | None:
        """Return the item of the call that the function has probably made instead of a recorded one."""

        def differences(entry: _Entry[T]) -> tuple[bool, bool]:
            return entry.call.name != recorded.name, entry.call.branch != recorded.branch

        if not self._calls:
            return None
        return min(self._calls.values(), key=differences).item

    def clear(self) -> None:
        self._calls.clear()
        self._numbers.clear()
        self._number_of.clear()

    def remove(self, item: T) -> None:
        number = self._number_of.pop(item)
        entry = self._calls.pop(number)
        for key in entry.keys:
            del self._numbers[key][number]
            if not self._numbers[key]:
                del self._numbers[key]


def _keys(call: Call, *, is_timer: bool) -> list[Hashable]:
    """Return the keys that matching calls share, the most specific one first."""
    exact: list[Hashable] = [
        ("arguments and branch", call.name, call.digest, call.branch),
        ("arguments", call.name, call.digest),
    ]
    if not is_timer or call.is_timeout:
        return exact
    return [
        ("predecessors, length and branch", call.name, call.after, call.digest, call.branch),
        ("predecessors and length", call.name, call.after, call.digest),
        ("predecessors and branch", call.name, call.after, call.branch),
        *exact,
        ("branch", call.name, call.branch),
    ]
