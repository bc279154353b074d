"""The rule for which of a step's file accesses use a file that it lacks.

A tracer applies it to stop a command before the access, so it imports nothing of Graft's. The kinds of access are those
of `graft.worker.processes.command_observer`.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping
from typing import Final, Literal

Lack = Literal["file", "tool", "conflict", "unlisted"]
"""The problem with a path, and with everything below it.

file
    It is absent or outdated. Overwriting it makes up for that.
tool
    It is an absent directory such as `.git`. Any access counts, since a tool would extend it as if it were complete.
    So does a listing of its parent, unless it is hidden.
conflict
    It has only one member's changes. Its name is right, and appending to it depends on none of them.
unlisted
    It is a directory that has lost files whose names are unknown. Those that exist in it are intact.
"""

_OVERWRITES: Final = ("write", "private")


class MissingPaths:
    """The absolute paths that a step lacks, and what it has done to them so far."""

    def __init__(self, lacks: Mapping[str, Lack]) -> None:
        self._lacks = lacks
        self._absent_names: dict[str, list[str]] = {}  # by directory
        for path, lack in lacks.items():
            if lack == "file" or (lack == "tool" and not os.path.basename(path).startswith(".")):
                self._absent_names.setdefault(os.path.dirname(path), []).append(path)
        self._replaced: set[str] = set()  # The step has written these and all that is below them.
        self._created: set[str] = set()  # directories, which may still lack their contents
        self._probed: dict[str, str] = {}  # each with the lacking path that is or contains it

    def note(self, kind: str, path: str, *, exists: bool) -> str:
        """Note an access, and return the lacking path that it uses, or ""."""
        if kind == "list":
            for absent in self._absent_names.get(path, ()):
                if absent not in self._replaced and absent not in self._created:
                    return absent
        missing = self._find(path)
        if not missing:
            return ""
        lack = self._lacks[missing]
        if lack == "tool":
            return missing
        if kind in _OVERWRITES and not (path == missing and lack == "unlisted"):
            self._replaced.add(path)
        elif kind == "mkdir":
            self._created.add(path)
        elif kind == "probe":
            # Programs such as `cp` check a path before they write it, so only the end of the step can tell.
            if lack == "file" or not (exists or path == missing):
                self._probed[path] = missing
        elif kind == "list":
            return missing
        elif kind in ("read", "use", "append", "patch"):
            is_intact = (exists or kind == "patch") if lack == "unlisted" else (lack, kind) == ("conflict", "append")
            return "" if is_intact else missing
        return ""

    def find_sought(self) -> str:
        """Return a lacking path that the step, which has ended, has looked for and not created, or "". This blocks."""
        for path, missing in self._probed.items():
            is_created = path in self._created or (self._lacks[missing] != "file" and os.path.lexists(path))
            if self._find(path) and not is_created:
                return missing
        return ""

    def _find(self, path: str) -> str:
        """Return the innermost lacking path that is or contains `path`, unless the step has replaced that."""
        for candidate in with_parents(path):
            if candidate in self._replaced:
                break
            if candidate in self._lacks:
                return candidate
        return ""


def with_parents(path: str) -> Iterator[str]:
    """Yield a path and the directories around it, except the root."""
    while path not in ("", "/"):
        yield path
        path = os.path.dirname(path)
