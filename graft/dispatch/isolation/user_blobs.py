"""The blobs that the steps of one user can see.

Their hosts use a blob directory of their own, as if they were on another member. Inputs are hard links into the store,
which the user cannot modify. Outputs are copied and verified rather than moved, since a step could keep one open, or
give it the name of another namespace's blob. A shared sticky directory was rejected for the same reason.
"""

from __future__ import annotations

import os
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from graft.storage.blobs import BlobDirectory
from graft.storage.blobs.directory import TEMP_PREFIX
from graft.storage.failures import translate


class UserBlobs:
    """The exchange between the member's `store` and a user's `directory`. Methods block, and raise StorageError."""

    def __init__(self, store: BlobDirectory, directory: Path) -> None:
        self._store, self._own = store, BlobDirectory(directory)

    def provide(self, hashes: Iterable[str]) -> set[str]:
        """Make stored blobs readable, and return those that the store has."""
        stored = set(filter(self._store.has, hashes))
        for sha256 in stored:
            try:
                self._link(self._store.directory / sha256, self._own.directory / sha256)
            except OSError as error:
                raise translate(error, self._own.directory) from error
        return stored

    def _link(self, source: Path, target: Path) -> None:
        if source.lstat().st_uid != os.geteuid():  # under an earlier release, steps owned the store
            os.chown(source, os.geteuid(), os.getegid(), follow_symlinks=False)
        temporary = target.with_name(TEMP_PREFIX + os.urandom(8).hex())
        os.link(source, temporary, follow_symlinks=False)
        try:
            temporary.rename(target)
        finally:
            temporary.unlink(missing_ok=True)  # renaming does nothing if the link already existed

    def collect(self, hashes: Iterable[str]) -> None:
        """Durably store those of the blobs that the user's directory has."""
        for sha256 in hashes:
            if self._own.has(sha256) and (self._own.directory / sha256).is_file():
                if not self._store.has(sha256):
                    self._store.put(self._own.read(sha256), sha256)
                self.provide([sha256])  # frees the second copy, and counts as a use of the stored one

    def verify(self, hashes: Iterable[str]) -> set[str]:
        """Return those of the blobs whose content the user really has. Raises StoreCorrupt for a false one."""
        present = (sha256 for sha256 in hashes if self._own.has(sha256) and (self._own.directory / sha256).is_file())
        return {self._store.put(self._own.read(sha256), sha256).sha256 for sha256 in present}

    def sweep(self, unused_since: float) -> None:
        """Remove the blobs that are not, or no longer, in the store."""
        for sha256 in self._own.untouched(unused_since):
            with suppress(OSError):
                if (path := self._own.directory / sha256).lstat().st_nlink == 1:
                    path.unlink()
