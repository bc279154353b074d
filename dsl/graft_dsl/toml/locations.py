"""Mapping of key paths to lines and columns in a TOML document.

A path is a tuple of keys and array indexes, such as `("nodes", "fetch", "env", "ID")`. The index is built lazily, so a
valid flow never pays for it.
"""

from __future__ import annotations

from bisect import bisect_right
from typing import TYPE_CHECKING, Protocol

import msgspec
from attrs import define, field

from graft_dsl.diagnostics import Part, SourceLocation

if TYPE_CHECKING:
    from graft_dsl.toml.path_index import PathIndex

Path = tuple[str | int, ...]
Span = tuple[int, int]


class DocumentSource(Protocol):
    """The source of a document. `borrowed` maps included or templated keys to their origin."""

    name: str
    borrowed: dict[Path, tuple[DocumentSource, Path]]

    def locate(self, at: Path, part: Part, span: tuple[int, int] | None) -> SourceLocation: ...


class Offset(msgspec.Struct, frozen=True):
    """A location given as character offsets instead of a key path."""

    start: int
    end: int


@define
class TomlSource:
    """TOML source text, with LF line endings, that can resolve locations."""

    name: str
    text: str
    borrowed: dict[Path, tuple[DocumentSource, Path]] = field(factory=dict, init=False, eq=False, repr=False)
    _lines: list[int] | None = field(default=None, init=False)
    _index: PathIndex | None = field(default=None, init=False)
    _last_line: tuple[int, str] = field(default=(-1, ""), init=False)
    _last_text: tuple[Span, list[int]] = field(default=((0, 0), []), init=False)

    def locate(self, at: Path | Offset, part: Part, span: tuple[int, int] | None) -> SourceLocation:
        """Locate a path, or its nearest ancestor in the document."""
        if isinstance(at, Offset):
            return self.at_offset(at.start, at.end)
        index = self.index
        at = tuple(at)
        rest: Path = ()
        while at and at not in index.values:
            if at in self.borrowed:
                source, path = self.borrowed[at]
                return source.locate((*path, *rest), part, span)
            at, rest = at[:-1], (at[-1], *rest)
        if rest:
            part, span = "key", None
        if not at:
            return self.at_offset(0, 0)
        start, end = index.keys[at] if part == "key" and at in index.keys else index.values[at]
        if span is not None and self.text[start : start + 1] in "\"'":
            start, end = _within(self._offsets((start, end)), start, span)
        return self.at_offset(start, end)

    @property
    def index(self) -> PathIndex:
        if self._index is None:
            from graft_dsl.toml.path_index import PathIndex

            self._index = PathIndex()
            self._index.read(self.text)
        return self._index

    def _offsets(self, span: Span) -> list[int]:
        """Return the character offsets of a string, caching the last one, which may have many diagnostics."""
        from graft_dsl.toml.syntax import string_offsets

        if self._last_text[0] != span:
            self._last_text = (span, string_offsets(self.text[span[0] : span[1]]))
        return self._last_text[1]

    def _line(self, number: int, first: int, last: int) -> str:
        """Return a line, caching the last one so that its diagnostics share one copy."""
        if self._last_line[0] != number:
            self._last_line = (number, self.text[first:last])
        return self._last_line[1]

    def at_offset(self, start: int, end: int) -> SourceLocation:
        """Locate `text[start:end]`, clipped to its first line."""
        if self._lines is None:
            self._lines = [0, *(i + 1 for i, char in enumerate(self.text) if char == "\n")]
        start = min(start, len(self.text))
        line = bisect_right(self._lines, start) - 1
        first = self._lines[line]
        last = self._lines[line + 1] - 1 if line + 1 < len(self._lines) else len(self.text)
        end = max(min(end, last), start)
        column, end_column = start - first + 1, max(end - first + 1, start - first + 2)
        return SourceLocation(self.name, line + 1, column, end_column, self._line(line, first, last))


def _within(positions: list[int], offset: int, span: tuple[int, int]) -> Span:
    start = positions[min(span[0], len(positions) - 1)]
    end = positions[min(max(span[1], span[0] + 1), len(positions) - 1)]
    return offset + start, offset + max(end, start + 1)
