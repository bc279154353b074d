"""A job's copy of its run's directories.

Each file is at its original absolute path below the mirror's root. Relative paths therefore keep their meaning, and
absolute ones are translated by adding or removing a prefix.
"""

from __future__ import annotations

import hashlib
import os
import shutil
import stat
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path

from graft.executors.jobs.paths import version_of, walk
from graft.executors.jobs.records import DIRECTORY, Change, Entry, Manifest
from graft.worker.files.file_clock import wait_for_file_clock


class Mirror:
    """A copy that successive jobs update in place. `ledger` is not part of it. Methods block and raise OSError."""

    def __init__(self, root: Path, ledger: str) -> None:
        self.root, self._ledger = str(root), f"{root}{ledger}"
        self.since_ns = 0  # as in `Workspace`
        self.entries: Manifest = {}
        self._versions: dict[str, tuple[int, ...]] = {}

    def update(self, manifest: Manifest, download: Callable[[str, Path], None]) -> None:
        """Make the copy equal to `manifest`. `changes` must have been called since the last step."""
        wanted = _with_parents(manifest)
        if wanted == self.entries:
            return
        for path, entry in sorted(self.entries.items(), reverse=True):
            if path not in wanted or (wanted[path].sha256, wanted[path].target) != (entry.sha256, entry.target):
                with suppress(FileNotFoundError):
                    shutil.rmtree(self.root + path) if entry == DIRECTORY else os.unlink(self.root + path)
                del self.entries[path]
        stale = sorted(path for path, entry in wanted.items() if self.entries.get(path) != entry)
        for path in stale:
            if path not in self.entries:
                self._create(Path(self.root + path), wanted[path], wanted, download)
        self.entries = wanted
        # The worker tells the run's files from leftovers by their ctime.
        if old := [path for path in stale if wanted[path].is_old]:
            self.since_ns, stale = self._stamp(old) + 1, list(wanted)
        self._stamp(path for path in stale if not wanted[path].is_old)

    def _create(self, copy: Path, entry: Entry, wanted: Manifest, download: Callable[[str, Path], None]) -> None:
        if entry.kind == "directory":
            copy.mkdir(parents=True, exist_ok=True)
        elif entry.kind == "link":
            target = os.fsdecode(entry.target)
            copy.symlink_to(self.root + target if target in wanted else target)
        else:
            download(entry.sha256, copy)

    def _stamp(self, paths: Iterable[str]) -> int:
        """Set the metadata of files, wait until a write would be noticed, and return their latest ctime."""
        latest_ns = 0
        for path in paths:
            if (entry := self.entries[path]).kind == "file":
                os.chmod(self.root + path, entry.mode | stat.S_IRUSR)
                os.utime(self.root + path, ns=(time.time_ns(), entry.mtime_ns))
                status = os.stat(self.root + path)
                self._versions[path], latest_ns = version_of(status), max(latest_ns, status.st_ctime_ns)
        wait_for_file_clock(latest_ns)
        return latest_ns

    def changes(self) -> list[Change]:
        """Return what the step has changed. Pipes and sockets are ignored."""
        before, after = self.entries, Manifest()
        for copy, status in walk(self.root, lambda entry: entry.path != self._ledger):
            path = copy.removeprefix(self.root)
            if stat.S_ISDIR(status.st_mode):
                after[path] = DIRECTORY
            elif stat.S_ISLNK(status.st_mode):
                after[path] = Entry("link", target=os.fsencode(os.readlink(copy).removeprefix(self.root)))
            elif path in before and self._versions.get(path) == version_of(status):
                after[path] = before[path]
            elif stat.S_ISREG(status.st_mode):
                with open(copy, "rb") as file:
                    sha256 = hashlib.file_digest(file, "sha256").hexdigest()
                after[path] = Entry("file", sha256, b"", status.st_mode & 0o777, status.st_mtime_ns)
        self.entries = after
        changed = (path for path in before | after if before.get(path) != after.get(path))
        return [Change(os.fsencode(path), before.get(path), after.get(path)) for path in changed]


def _with_parents(manifest: Manifest) -> Manifest:
    entries = dict(manifest)
    for path in manifest:
        while (path := os.path.dirname(path)) not in entries:
            entries[path] = DIRECTORY
    entries.pop("/", None)
    return entries
