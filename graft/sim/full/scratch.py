"""A copy-on-write view of the working directory, for the real tasks of one simulated run.

The view starts as symbolic links to the real entries, so it is cheap and relative paths can be read. Before a task
changes a path, each link on the way is replaced: a directory by a directory of links, a file by a copy.
"""

from __future__ import annotations

import os
import shutil
from contextlib import suppress
from pathlib import Path
from typing import Final

MAX_COPY_BYTES: Final = 256 << 20  # every run copies again, so a larger file stays read-only
MIRROR: Final = "graft-mirror"
MAX_SIBLINGS: Final = 200  # a larger ancestor, such as /tmp, is not mirrored


class ScratchView:
    """A mirror of the directory `original` below the empty directory `root`. `cwd` and `temporary` are writable."""

    def __init__(self, root: Path, original: Path) -> None:
        self.root, self.original = root.resolve(), original
        self._mirror, self.temporary = self.root / MIRROR, self.root / "tmp"
        self.cwd = self._mirror / original.relative_to("/")
        self.cwd.mkdir(parents=True)
        self.temporary.mkdir()
        self._inherited: set[Path] = set()
        self.linked: set[Path] = set()  # the paths that mirror real entries, even if since changed
        self._link_entries(original, self.cwd)
        for real, mirrored in zip(original.parents, self.cwd.parents, strict=False):  # for `../data.csv`
            with suppress(OSError):
                if len(os.listdir(real)) <= MAX_SIBLINGS:
                    self._link_entries(real, mirrored)

    def prepare_write(self, path: Path, *, follow: bool) -> bool:
        """Detach an absolute path from the real files, and return whether changing it affects only the view.

        `follow`: the operation acts on the target of a final link.
        """
        self._detach_directories(path if follow else path.parent)
        location = _resolve_parent(path)
        if follow and self._is_link_out(location) and path.is_file() and path.stat().st_size <= MAX_COPY_BYTES:
            target = location.resolve()
            location.unlink()
            shutil.copy2(target, location)
        return self.is_writable(Path(os.path.realpath(path)) if follow else location)

    def prepare_listing(self, path: Path) -> None:
        """Detach the subdirectories of a directory, because recursive walks do not follow links."""
        self._detach_directories(path)
        with suppress(OSError):
            if self.is_writable(directory := Path(os.path.realpath(path))):
                for child in directory.iterdir():
                    # A link in the project stays one: it may form a cycle.
                    if child.is_symlink() and not child.readlink().is_symlink():
                        self._detach_directory(child)

    def inherit(self, other: ScratchView) -> None:
        """Copy the directories and files that were written in `other` since the last call."""
        for directory, directories, files in os.walk(other.cwd):
            for source in (Path(directory, name) for name in (*directories, *files)):
                if source.is_symlink() or source in self._inherited:
                    continue
                self._inherited.add(source)
                if self.prepare_write(target := self.cwd / source.relative_to(other.cwd), follow=True):
                    if source.is_dir():
                        target.mkdir(exist_ok=True)
                    elif source.is_file():
                        shutil.copy2(source, target)

    def is_writable(self, resolved: Path) -> bool:
        return resolved.is_relative_to(self.cwd) or resolved.is_relative_to(self.temporary)

    def real_name(self, path: Path) -> str:
        """Return the path that a task would use outside the simulation."""
        return os.path.normpath(path).rpartition(f"/{MIRROR}")[2]

    def hide_location(self, text: str) -> str:
        """Remove the view's random directory from the paths in a string."""
        return text.replace(str(self._mirror), "").replace(str(self.root), "")

    def _is_link_out(self, location: Path) -> bool:
        is_link = self.is_writable(location) and location.is_symlink()
        return is_link and not self.is_writable(Path(os.path.realpath(location)))

    def _detach_directories(self, path: Path) -> None:
        if path.is_relative_to(self.root):
            for prefix in (*reversed(path.parents), path):
                self._detach_directory(_resolve_parent(prefix))

    def _detach_directory(self, location: Path) -> None:
        if self._is_link_out(location) and location.is_dir():
            target = location.resolve()
            location.unlink()
            location.mkdir()
            self._link_entries(target, location)

    def _link_entries(self, source: Path, destination: Path) -> None:
        for entry in source.iterdir():
            if entry != self.root:
                with suppress(FileExistsError):
                    (destination / entry.name).symlink_to(entry)
                    self.linked.add(destination / entry.name)


def _resolve_parent(path: Path) -> Path:
    return Path(os.path.normpath(Path(os.path.realpath(path.parent), path.name)))
