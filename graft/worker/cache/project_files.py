"""The search for the files of a project, without the state of its tools. It blocks."""

from __future__ import annotations

import os
from collections.abc import Iterator, Set
from contextlib import suppress
from typing import Final

from graft.platform.own_logs import is_own_log
from graft.worker.cache.file_references import DATA_MARKERS, TOOL_DIRECTORIES

MAX_PROJECT_FILES: Final = 50_000  # at which a caller gives up
MAX_DEPTH: Final = 256


def walk_project(
    path: str, prefix: bytes, visited: set[tuple[int, int]], depth: int = MAX_DEPTH
) -> Iterator[tuple[bytes, os.DirEntry[str] | os.stat_result]]:
    """Yield the name and the status of each directory that is not `visited`, and the name and the entry of each file.

    Names start with `prefix`, and those of directories end in "/".
    """
    try:
        status = os.stat(path)
        with os.scandir(path) as listing:
            entries = {entry.name: entry for entry in listing}
    except OSError:
        return
    is_top = not visited
    if (status.st_dev, status.st_ino) in visited or (not is_top and _is_tool_state(path, entries.keys())):
        return
    visited.add((status.st_dev, status.st_ino))
    yield prefix or b"./", status
    if "CACHEDIR.TAG" in entries and not is_top:  # Products such as Cargo's `target/release/app` are near the top.
        depth = min(depth, 1)
    for name, entry in sorted(entries.items()):
        with suppress(OSError):  # It has just been removed, or is a broken link.
            relative = prefix + os.fsencode(name)
            if entry.is_file():
                if not is_own_log(entry.path):
                    yield relative, entry
            elif name == "node_modules":  # Its package manager lists the installed versions at the top.
                yield from walk_project(entry.path, relative + b"/", visited, depth=0)
            elif depth and name not in TOOL_DIRECTORIES:
                yield from walk_project(entry.path, relative + b"/", visited, depth - 1)


def _is_tool_state(directory: str, names: Set[str]) -> bool:
    """Return whether a directory is Graft's, a cache, or a virtual environment, which counts by its packages."""
    return names >= DATA_MARKERS or "pyvenv.cfg" in names or ("CACHEDIR.TAG" in names and directory.endswith("cache"))
