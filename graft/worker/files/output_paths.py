"""Declared output paths: which files they match, and whether two of them can name the same file."""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterator
from fnmatch import fnmatchcase
from functools import cache
from itertools import filterfalse, takewhile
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
    """A file or a pattern, relative to `directory`. Its methods block.

    A pattern matches only files that are really in `directory`, or wherever `prefix` leads. That is the start of
    `name` which the flow's author has spelled out, and is empty for a step that must stay in `directory`.
    """

    directory: str
    name: str
    is_pattern: bool = False
    prefix: str = ""

    def files(self) -> list[str]:
        """Return the paths of the regular files that match now. In a pattern, a directory stands for its contents."""
        directory = Path(self.directory)
        if not self.is_pattern:
            return [str(directory / self.name)] if os.path.isfile(directory / self.name) else []
        is_inside = self.inside_predicate()
        return sorted(path for path in self._entries() if os.path.isfile(path) and is_inside(path))

    def inside_predicate(self) -> Callable[[str | Path], bool]:
        """Return a test of whether a path, with its links resolved, is where the pattern may lead."""
        roots = tuple(os.path.join(os.path.realpath(Path(self.directory, name)), "") for name in ("", self.prefix))
        return lambda path: os.path.join(os.path.realpath(path), "").startswith(roots)

    def skipped_links(self) -> list[str]:
        """Return the names of the links that the pattern does not follow, because they lead outside."""
        paths = self._entries()
        before, stars, _ = f"/{self.name}/".partition("/**/")
        if stars:  # It does not enter a link to a directory, so it has no match there to reveal the link.
            names = names_matching(Path(self.directory), f"{before}/**/*"[1:])
            paths.update(filter(os.path.isdir, (os.path.join(self.directory, name) for name in names)))
        is_inside = self.inside_predicate()
        start = Path(self.directory, self.prefix)
        links = set()
        for path in map(Path, filterfalse(is_inside, paths)):
            route = [*reversed(path.parents), path][len(start.parts) :]
            links.add(self.name_of(next(filterfalse(is_inside, route), path)))
        return sorted(links)

    def _entries(self) -> set[str]:
        """Return the matches, and everything in those that are directories inside."""
        is_inside = self.inside_predicate()
        matches = {str(Path(self.directory, name)) for name in names_matching(Path(self.directory), self.name)}
        return matches.union(*(_walk(path) for path in matches if os.path.isdir(path) and is_inside(path)))

    def name_of(self, match: str | Path) -> str:
        """Return the name of a match as the pattern spells it."""
        return str(match if os.path.isabs(self.name) else Path(match).relative_to(self.directory))

    def root(self) -> str:
        """Return the path up to its first wildcard."""
        return normalize(Path(self.directory, literal_prefix(self.name)))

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


def literal_prefix(pattern: str) -> str:
    """Return the components of a pattern that precede its first wildcard."""
    return str(Path(*takewhile(lambda part: not _WILDCARD.search(part), Path(pattern).parts)))


def _walk(path: str) -> Iterator[str]:
    for directory, subdirectories, files in os.walk(path):
        yield from (os.path.join(directory, name) for name in (*subdirectories, *files))


def can_overlap(first: Region, second: Region) -> bool:
    """Return whether some path may be in both regions. Two patterns that are hard to compare do overlap."""
    if ANY_DEPTH not in first and ANY_DEPTH not in second:
        return len(first) == len(second) and all(map(_can_match, reversed(first), reversed(second), strict=False))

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
