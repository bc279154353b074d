"""The state of a flow's function that a simulation, a test or a live check runs, and that must change nothing real.

A worker only warns of a change to a file. In a rehearsal, `graft.async_flows.guards` prevents it, unless the function
has created the file itself with `tempfile`.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any, Final, Protocol

from graft.errors import GraftError
from graft.platform.files import descriptor_path

# For each audit event that changes directory entries, the positions of each path and of the descriptor that it is
# relative to. These do not follow a symbolic link at the end of the path.
_ENTRY_EVENTS: Final = {
    "os.link": ((0, 2), (1, 3)),
    "os.mkdir": ((0, 2),),
    "os.remove": ((0, 1),),
    "os.rename": ((0, 2), (1, 3)),
    "os.rmdir": ((0, 1),),
    "os.symlink": ((1, 2),),
}


class RehearsalStopped(GraftError):
    """A live check cannot replay a function any further, because it would change something."""


class Databases(Protocol):
    """The SQLite connections that a function may use without opening them."""

    def guard(self) -> None:
        """Deny their writes until the function on this thread is idle."""

    def forget(self) -> None:
        """Search for them again before the function next runs."""


class Rehearsal:
    """The changes that one coroutine may make, and whether it has attempted any other."""

    def __init__(self, databases: Databases) -> None:
        self.databases = databases

        # Where the function was stopped and what it was about to do, or "".
        self.prevented = ""

        self._temporary_paths: list[Path] = []

    def add_temporary_path(self, path: str | bytes) -> None:
        self._temporary_paths.append(_resolved(path))

    def owns(self, path: str | bytes | int) -> bool:
        """Return whether a file is, or is inside, one of the function's temporary paths."""
        return self._is_temporary(_resolved(path))

    def allows(self, event: str, args: tuple[Any, ...]) -> bool:
        """Return whether the audit event of a change to files leaves everything but temporary paths as it is."""
        if event in _ENTRY_EVENTS:
            entries = [_entry(args[name], args[directory]) for name, directory in _ENTRY_EVENTS[event]]
            return all(map(self._is_temporary, entries)) or (event == "os.mkdir" and entries[0].is_dir())
        # `TemporaryFile` opens its directory, to create a file without a name.
        return self.owns(args[0]) or (event == "open" and os.path.isdir(args[0]))

    def _is_temporary(self, path: Path) -> bool:
        return any(map(path.is_relative_to, self._temporary_paths))


def _resolved(path: str | bytes | int) -> Path:
    return Path(descriptor_path(path) if isinstance(path, int) else os.path.realpath(os.fsdecode(path)))


def _entry(path: str | bytes, directory_fd: int) -> Path:
    """Resolve all but the last component of a path."""
    base = descriptor_path(directory_fd) if directory_fd >= 0 else ""
    joined = Path(base, os.fsdecode(path))
    return joined.parent.resolve() / joined.name
