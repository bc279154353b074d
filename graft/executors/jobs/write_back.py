"""Application of a job's file changes to the run's directories, so that later steps and the user find them.

A change applies only to the version of the file that the job started with. Anything else is a conflict: merging was
rejected, because two jobs that append to a file cannot be told from two that replace it.
"""

from __future__ import annotations

import hashlib
import json
import os
import stat
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from typing import Final

from graft.executors.jobs.paths import chunks_of, inherit_owner, open_directory, open_file
from graft.executors.jobs.records import DIRECTORY, Change, Entry
from graft.storage.blobs import BlobDirectory

EMPTY_HASH: Final = hashlib.sha256().hexdigest()


class Conflict(Exception):
    """A job changed a path whose current content it has not seen. The argument is the path."""


class WriteBack:
    """The changes of one run's jobs. A journal in the directory `ledger` makes them safe to repeat."""

    def __init__(self, ledger: str) -> None:
        self._journal = f"{ledger}/jobs"
        self._keys: set[str] = set()
        self._offset = 0
        self._written: dict[str, tuple[str, str]] = {}

    def written(self) -> dict[str, tuple[str, str]]:
        """Return the writer and the hash of each path that a job has written, on any executor."""
        if os.path.exists(self._journal):
            with open_file(self._journal) as file:
                file.seek(self._offset)
                for line in file:
                    self._offset += len(line)
                    with suppress(ValueError, TypeError):  # torn by a crash
                        key, writer, paths = json.loads(line)
                        self._keys.add(key)
                        self._written |= {str(path): (writer, sha256) for path, sha256 in paths}
        return self._written

    def apply(
        self,
        key: str,
        writer: str,
        changes: Sequence[Change],
        sources: Mapping[str, BlobDirectory],
        stored: Collection[str],
    ) -> None:
        """Apply the changes of a job. Files with a `stored` hash reach later steps by value, and never conflict.

        Raises Conflict before it changes anything, or OSError or StorageError.
        """
        self.written()
        conflicts = {change.path for change in changes if self._conflicts(change, stored)}
        if key not in self._keys:
            if conflicts:
                raise Conflict(os.fsdecode(min(conflicts)))
            paths = [(os.fsdecode(change.path), change.after.sha256) for change in changes if change.after]
            with open_file(self._journal, append=True) as file:
                file.write(b"\n" + json.dumps([key, writer, paths]).encode())
        remaining = sorted((change for change in changes if change.path not in conflicts), key=lambda item: item.path)
        for change in reversed(remaining):
            if change.before and (change.after is None or change.after.kind != change.before.kind):
                _remove(os.fsdecode(change.path), change.before)
        for change in remaining:
            if change.after is not None:
                _write(os.fsdecode(change.path), change.after, sources)

    def _conflicts(self, change: Change, stored: Collection[str]) -> bool:
        path, after = os.fsdecode(change.path), change.after
        if after is not None and after.sha256 in stored:
            return False
        current = _read(path)
        if current is None or _has_same_content(current, change.before):
            return False
        # Equal content from another job may still be a lost update, as when both increment a counter.
        is_contested = path in self._written and current.sha256 not in ("", EMPTY_HASH)
        return is_contested or not _has_same_content(current, after)


def _has_same_content(first: Entry, second: Entry | None) -> bool:
    return second is not None and (first.sha256, first.target) == (second.sha256, second.target)


def _read(path: str) -> Entry | None:
    try:
        mode = os.lstat(path).st_mode
    except FileNotFoundError, NotADirectoryError:
        return None
    if stat.S_ISDIR(mode):
        return DIRECTORY
    if stat.S_ISLNK(mode):
        return Entry("link", target=os.readlink(os.fsencode(path)))
    digest = hashlib.sha256()
    with open_file(path) as file:
        for chunk in chunks_of(file):
            digest.update(chunk)
    return Entry("file", digest.hexdigest())


def _remove(path: str, entry: Entry) -> None:
    parent, name = os.path.split(path)
    with suppress(FileNotFoundError, NotADirectoryError), open_directory(parent) as directory:
        if entry.kind != "directory":
            os.unlink(name, dir_fd=directory)
        else:
            with suppress(OSError):  # it has files that the job did not see
                os.rmdir(name, dir_fd=directory)


def _write(path: str, entry: Entry, sources: Mapping[str, BlobDirectory]) -> None:
    if entry.kind == "directory":
        with open_directory(path, create=True):
            return
    (parent, name), temporary = os.path.split(path), f".graft-{os.urandom(8).hex()}~"
    with open_directory(parent, create=True) as directory:
        try:
            if entry.kind == "link":
                os.symlink(entry.target, temporary, dir_fd=directory)
            else:
                descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600, dir_fd=directory)
                with open(descriptor, "wb") as file:
                    file.writelines(sources[entry.sha256].read(entry.sha256))
                    file.flush()
                    os.fchmod(descriptor, entry.mode)
                    os.utime(descriptor, ns=(entry.mtime_ns, entry.mtime_ns))
            inherit_owner(temporary, directory)
            os.rename(temporary, name, src_dir_fd=directory, dst_dir_fd=directory)
        finally:
            with suppress(FileNotFoundError):
                os.unlink(temporary, dir_fd=directory)
