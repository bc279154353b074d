"""Detection of changes to real files, where the kernel does not prevent them."""

from __future__ import annotations

import fcntl
import os
import stat
from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Final

from graft.errors import UsageError
from graft.formatting import join_names
from graft.sim.full.protection import are_files_confined
from graft.sim.full.scratch import MAX_ENTRIES, Stamp, is_tool_directory, stamp_of
from graft.sim.full.snapshots import SQLITE_SIDECARS
from graft.sim.full.tables import SQLITE_HEADER

CHANGED_HINT: Final = (
    "native code is not confined in this process, and may have used an absolute path or a file opened at import; "
    "check the contents, and open files by relative paths inside the task\n"
    "if another program made the change, list the file in [sim] ignore"
)


@contextmanager
def watch_real_files(project: Path, ignore: Sequence[str] = ()) -> Iterator[dict[str, Stamp]]:
    """Raise `UsageError` if a file under the working directory or `project` changes during the block.

    Yields the watched entries by path. There are none if the kernel protects them.
    """
    cwd = Path.cwd()
    roots = [] if are_files_confined() else [cwd] if project.resolve().is_relative_to(cwd) else [cwd, project.resolve()]
    directories: list[str] = []
    before: dict[str, Stamp] = {}
    visited = set(map(str, cwd.parents))  # a link may lead upwards, or form a cycle
    for root in roots:
        visited.discard(str(root))
        pending, limit = deque([str(root)]), len(before) + MAX_ENTRIES
        while pending and len(before) < limit:
            if (resolved := os.path.realpath(directory := pending.popleft())) not in visited:
                visited.add(resolved)
                directories.append(directory)
                entries = dict(_list([directory], ignore))
                pending += (path for path, stamp in entries.items() if stat.S_ISDIR(stamp.mode))
                before |= entries
    try:
        yield before
    finally:
        after = dict(_list(directories, ignore))
        if changed := {os.path.realpath(path) for path in before | after if before.get(path) != after.get(path)}:
            message = f"the simulation stopped because real files changed: {join_names(sorted(changed))}"
            raise UsageError(message, hint=CHANGED_HINT)


def find_open_database(files: dict[str, Stamp]) -> str | None:
    """Return one of the files that this process has open for update, except for SQLite's, which `sandbox` guards."""
    paths = {stamp.inode: path for path, stamp in files.items() if not path.endswith(SQLITE_SIDECARS)}
    for descriptor in map(int, os.listdir("/dev/fd")) if paths else ():
        with suppress(OSError):
            status = os.fstat(descriptor)
            if (
                os.path.samestat(status, os.stat(path := paths.get(status.st_ino, "")))
                and fcntl.fcntl(descriptor, fcntl.F_GETFL) & os.O_ACCMODE == os.O_RDWR
                and os.pread(descriptor, len(SQLITE_HEADER), 0) not in (SQLITE_HEADER, b"")
            ):
                return path
    return None


def _list(directories: Iterable[str], ignore: Sequence[str]) -> Iterator[tuple[str, Stamp]]:
    """Yield the entries of directories, following links. The files that receive our own output are left out."""
    outputs = set[int]()
    for descriptor in (1, 2):
        with suppress(OSError):
            outputs.add(os.fstat(descriptor).st_ino)
    prefix = os.path.join(os.getcwd(), "")
    for directory in directories:
        with suppress(OSError), os.scandir(directory) as entries:
            for entry in entries:
                if entry.name.endswith("-shm") or (ignore and is_ignored(entry.path.removeprefix(prefix), ignore)):
                    continue  # even a reader of a SQLite database writes to its shared memory file
                try:
                    is_file = entry.is_file() and entry.stat().st_ino not in outputs
                    if is_file or (entry.is_dir() and not is_tool_directory(entry.path)):
                        yield entry.path, stamp_of(entry.stat())
                except OSError:
                    continue


def is_ignored(name: str, patterns: Sequence[str]) -> bool:
    """Return whether `[sim] ignore` covers a name."""
    return any(name == pattern or fnmatchcase(name, pattern) for pattern in patterns)
