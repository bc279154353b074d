"""Declared output paths: which files they match, and whether two of them can name the same file."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from fnmatch import fnmatchcase
from functools import cache
from itertools import takewhile
from pathlib import Path
from typing import Final

import msgspec

from graft.platform.files import names_matching
from graft.worker.cache.file_references import normalize

Region = tuple[str, ...]
"""The components of an absolute, resolved path. One that starts with `GLOB` is a pattern; the others are literal."""

GLOB: Final = "/"  # no file name contains it
ANY_DEPTH: Final = GLOB + "**"
_WILDCARD: Final = re.compile(r"[*?]|\[.*\]")
_BY_EXTENSION: Final = re.compile(r"/.*\.\w+")


class OutputPath(msgspec.Struct, frozen=True):
    """A file or a pattern, relative to `directory`. Its methods block."""

    directory: str
    name: str
    is_pattern: bool = False

    def files(self) -> list[str]:
        """Return the paths of the regular files that match now.

        In a pattern, a directory stands for everything in it, and links that lead out of `directory` do not match.
        """
        directory = Path(self.directory)
        if not self.is_pattern:
            return [str(directory / self.name)] if os.path.isfile(directory / self.name) else []
        root = os.path.join(os.path.realpath(directory), "")
        paths = {path for name in set(names_matching(directory, self.name)) for path in _walk(directory / name)}
        return sorted(path for path in paths if os.path.isfile(path) and os.path.realpath(path).startswith(root))

    def root(self) -> str:
        """Return the path up to its first wildcard."""
        parts = takewhile(lambda part: not _WILDCARD.search(part), Path(self.name).parts)
        return normalize(os.path.join(self.directory, *parts))

    def regions(self) -> list[Region]:
        """Return the regions that this path covers, in canonical form."""
        if not self.is_pattern:  # a step may write through a link, or replace it
            path = Path(self.directory, self.name)
            return sorted({_resolved(path), (*_resolved(path.parent), path.name)})
        parts = [GLOB + part if _WILDCARD.search(part) else part for part in Path(self.name).parts]
        first = next((index for index, part in enumerate(parts) if part.startswith(GLOB)), len(parts))
        region = (*_resolved(Path(self.directory, *parts[:first])), *parts[first:])
        # `*.xml` is taken to match no directories. Otherwise it would overlap with `**/*.png`.
        return [region if parts and _BY_EXTENSION.fullmatch(parts[-1]) else (*region, ANY_DEPTH)]


def _resolved(path: Path) -> Region:
    return Path(os.path.realpath(path)).parts[1:]


def _walk(path: Path) -> Iterator[str]:
    yield str(path)
    for directory, _, names in os.walk(path):
        yield from (os.path.join(directory, name) for name in names)


def can_overlap(first: Region, second: Region) -> bool:
    """Return whether some path may be in both regions. Two patterns that are hard to compare do overlap."""
    if ANY_DEPTH not in first and ANY_DEPTH not in second:
        return len(first) == len(second) and all(map(_can_match, reversed(first), reversed(second)))

    @cache
    def overlap(left: Region, right: Region) -> bool:
        if not left or not right:
            return all(part == ANY_DEPTH for part in left + right)
        if ANY_DEPTH in (left[0], right[0]):
            return overlap(left[1:], right) or overlap(left, right[1:])
        return _can_match(left[0], right[0]) and overlap(left[1:], right[1:])

    return overlap(first, second)


def _can_match(first: str, second: str) -> bool:
    if not first.startswith(GLOB):
        return fnmatchcase(first, second[1:]) if second.startswith(GLOB) else first == second
    if not second.startswith(GLOB):
        return fnmatchcase(second, first[1:])
    left, right = _WILDCARD.split(first), _WILDCARD.split(second)
    same_start = left[0].startswith(right[0]) or right[0].startswith(left[0])
    return same_start and (left[-1].endswith(right[-1]) or right[-1].endswith(left[-1]))
