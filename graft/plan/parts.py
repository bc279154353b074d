"""Parts of stored lists and tables, which hold only the entries that expressions select.

`graft.expressions.selection` computes what is selected. A part exists only on its way to those expressions, which
cannot tell it from the whole: they only look up its selected keys, or take its length.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any

type Selection = dict[str | int, Selection] | None
"""The keys that are read in a value, each with what is read below it. None is the whole value, and {} its length."""

type Shape = tuple[int, bool, dict[str, Shape]]
"""The properties that a part loses in JSON: its `length`, `is_list`, and the shapes of the parts inside it."""


class Part(dict[Any, Any]):
    """The selected entries of a list or a table, by the keys that the expressions use.

    Invariant: only a part contains parts.
    """

    __slots__ = ("is_list", "length")

    def __init__(self, entries: Mapping[Any, Any], length: int, is_list: bool) -> None:
        super().__init__(entries)
        self.length = length  # of the whole
        self.is_list = is_list

    def copy(self) -> Part:
        return Part(self, self.length, self.is_list)


def pick[T](
    entries: Sequence[T] | Mapping[str, T], selection: Selection, read: Callable[[T, Selection], Any]
) -> Part | None:
    """Return the selected entries, each as `read` returns it, or None if the whole is needed.

    That includes every invalid key, so that the expression reports its usual error.
    """
    if selection is None:
        return None
    length = len(entries)
    source: Any = entries
    if isinstance(entries, Mapping):
        if any(type(key) is not str for key in selection):
            return None
        return Part({key: read(source[key], inner) for key, inner in selection.items() if key in source}, length, False)
    positions = {key % length for key in selection if type(key) is int and -length <= key < length}
    if len(positions) < len(selection):  # Two keys for one position could not both be `padded`.
        return None
    return Part({key: read(source[key], inner) for key, inner in selection.items()}, length, True)


def padded(value: Any) -> Any:
    """Convert parts to plain JSON, in which the other elements of a list are null and a table has no other fields."""
    if type(value) is not Part:
        return value
    whole: Any = [None] * value.length if value.is_list else {}
    for key, entry in value.items():
        whole[key] = padded(entry)
    return whole


def shapes_in(table: Mapping[Any, Any]) -> dict[str, Shape]:
    """Return the shapes of the parts among the entries of a table."""
    return {str(key): (part.length, part.is_list, shapes_in(part)) for key, part in table.items() if type(part) is Part}


def restore_parts(table: dict[str, Any], shapes: Mapping[str, Shape]) -> None:
    """Convert the entries of a decoded table back to the parts that `shapes_in` described."""
    for name, (length, is_list, inner) in shapes.items():
        entries = table[name]
        restore_parts(entries, inner)
        table[name] = Part({int(key) if is_list else key: entry for key, entry in entries.items()}, length, is_list)
