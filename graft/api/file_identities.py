"""The identity of the file at a path. Processes in different containers may find different files there."""

from __future__ import annotations

import os
import stat
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from graft.errors import UsageError


class FileIdentity(NamedTuple):
    """A file as one process sees it."""

    inode: str = ""  # with its device; empty if there is no such file
    sha256: str = ""  # empty unless it is a readable regular file that a bundle could hold

    def differs_from(self, other: FileIdentity) -> bool:
        """Return whether these are two files with different contents. A shared one may change between two reads."""
        return bool(self.sha256 and other.sha256) and self.inode != other.inode and self.sha256 != other.sha256


def identify_files(paths: Iterable[Path]) -> list[FileIdentity]:
    """Return an identity for each path. This reads the files."""
    return [_identify(path) for path in paths]


def _identify(path: Path) -> FileIdentity:
    try:
        status = os.stat(path)
    except OSError, ValueError:
        return FileIdentity()
    inode = f"{status.st_dev}:{status.st_ino}"
    if stat.S_ISREG(status.st_mode):
        from graft.api.bundle_contents import single_file

        with suppress(UsageError):
            for file in single_file(path).files:
                return FileIdentity(inode, file.sha256)
    return FileIdentity(inode)
