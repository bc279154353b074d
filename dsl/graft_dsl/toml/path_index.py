"""An index of the source spans in a TOML document."""

from __future__ import annotations

from attrs import define, field

from graft_dsl.toml.syntax import Header, Key, Pair, TomlScanError, Value, scan

Path = tuple[str | int, ...]
Span = tuple[int, int]

MAX_DEPTH = 80  # deeper than any check goes; bounds memory on hostile input


@define
class PathIndex:
    """The spans of keys and values by path. Duplicate definitions are collected in `duplicates`."""

    keys: dict[Path, Span] = field(factory=dict)
    values: dict[Path, Span] = field(factory=dict)
    duplicates: list[tuple[Path, Span]] = field(factory=list)
    _defined: dict[Path, str] = field(factory=dict)
    _counts: dict[Path, int] = field(factory=dict)

    def read(self, text: str) -> None:
        """Index `text` up to the first syntax error."""
        table: Path = ()
        try:
            for item in scan(text):
                if isinstance(item, Header):
                    table = self._header(item)
                elif isinstance(item, Pair):
                    self._pair(table, item)
        except TomlScanError, RecursionError:
            return

    def _header(self, header: Header) -> Path:
        path: Path = ()
        for number, key in enumerate(header.keys[:MAX_DEPTH], 1):
            path = (*path, key.name)
            last = number == len(header.keys)
            if last and header.array:
                self._counts[path] = self._counts.get(path, -1) + 1
            elif last:
                self._define(path, key, "table")
            self._record(path, key, (key.start, key.end))
            if last and self._defined.get(path) == "table" and (path, (key.start, key.end)) not in self.duplicates[-1:]:
                self.keys[path] = self.values[path] = (key.start, key.end)  # prefer the explicit header
            if path in self._counts:
                path = (*path, self._counts[path])
                self._record(path, key, (key.start, key.end))
        return path

    def _pair(self, table: Path, pair: Pair) -> None:
        path = self._dotted(table, pair)
        stack = [(path, pair.value)]
        while stack:
            path, value = stack.pop()
            self.values[path] = (value.start, value.end)
            if len(path) > MAX_DEPTH:
                continue
            number = 0
            for item in value.items:
                if isinstance(item, Value):
                    stack.append(((*path, number), item))
                    number += 1
                elif isinstance(item, Pair):
                    stack.append((self._dotted(path, item), item.value))

    def _dotted(self, table: Path, pair: Pair) -> Path:
        path = table
        for key in pair.keys[: MAX_DEPTH - 1]:
            path = (*path, key.name)
            self._record(path, key, (key.start, key.end))
        self._define(path, pair.keys[-1], "value")
        return path

    def _define(self, path: Path, key: Key, kind: str) -> None:
        if path in self._defined:
            self.duplicates.append((path, (key.start, key.end)))
        self._defined.setdefault(path, kind)

    def _record(self, path: Path, key: Key, span: Span) -> None:
        self.keys.setdefault(path, (key.start, key.end))
        self.values.setdefault(path, span)
