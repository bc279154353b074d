"""The names that a flow's annotations have given to JSON, which must stay the same on replay.

A task's result is recorded with the names of its enum members and of the fields of its named tuples. A param, or
the result of a `def` flow, may be JSON that has only numbers and positions, and that is converted on every replay.
After a class has been renumbered or reordered, that would silently give another value. So the next call records what
each number and position stood for (`Call.names`), and a replay compares that with the present classes.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator
from enum import Enum

from graft.plan.calls import MAX_NAMES, MAX_TEXT
from graft.plan.python_types import DICTS, field_values


class ConvertedNames:
    """The names in the values that one execution has converted, by keys such as `Status(2)` and `Point[0]`."""

    def __init__(self) -> None:
        self._names: dict[str, str] = {}
        # The pairs that no call has carried yet.
        self._new: list[tuple[str, str]] = []

    def add(self, value: object, restored: Container[int]) -> None:
        """Note the names in a converted value, except in the parts whose `id` is in `restored`, which had tags."""
        for key, name in _names_in(value, restored):
            if key not in self._names and max(len(key), len(name)) <= MAX_TEXT:
                self._names[key] = name
                self._new.append((key, name))

    def take_new(self) -> tuple[tuple[str, str], ...]:
        """Return the pairs for the next call to record."""
        pairs = tuple(self._new[:MAX_NAMES])
        del self._new[:MAX_NAMES]
        return pairs

    def find_change(self, recorded: Iterable[tuple[str, str]]) -> tuple[str, str, str] | None:
        """Return a key whose name has changed, with its recorded and its present name."""
        for key, name in recorded:
            if self._names.get(key, name) != name:
                return key, name, self._names[key]
        return None


def _names_in(value: object, restored: Container[int]) -> Iterator[tuple[str, str]]:
    pending = [value]
    while pending:
        part = pending.pop()
        if part is None or type(part) in (str, int, float, bool) or id(part) in restored:
            continue
        cls = type(part).__qualname__
        if isinstance(part, Enum):
            yield f"{cls}({part.value!r})", "|".join(sorted(str(part.name).split("|")))
        elif isinstance(part, DICTS):
            pending += [*part, *part.values()]
        elif isinstance(part, (list, tuple, set, frozenset)):
            pending += part
            for index, field in enumerate(getattr(part, "_fields", ())):
                yield f"{cls}[{index}]", field
        else:
            pending += field_values(part).values()
