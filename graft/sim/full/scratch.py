"""A disposable copy of the working directory for real tasks. It is made once, and restored between runs.

Native code opens files without notice, so they are copied in advance, up to a limit. Whatever is left, including the
surrounding directories, gets a *placeholder*: a symbolic link through which nothing can be written. It leads to the
real entry only if the kernel denies writes there, and otherwise nowhere. Python code announces its operations, so a
placeholder is replaced by a copy just before Python needs one.

An overlay mount would need no limit. It needs user namespaces, though, which many distributions and containers forbid.
"""

from __future__ import annotations

import atexit
import errno
import math
import os
import re
import shutil
import stat
import tempfile
from collections import deque
from collections.abc import Iterable
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Final, NamedTuple

from graft.errors import UsageError
from graft.sim.full.protection import SCRATCH_PREFIX, are_files_confined, scratch_root
from graft.utilities.file_stamps import write_stamp

MAX_COPY_BYTES: Final = 512 << 20  # copied in advance; a larger file is always read-only
MAX_ENTRIES: Final = 5_000  # copied in advance; every run checks them all
MAX_SIBLINGS: Final = 200  # a larger ancestor, such as /tmp, is not mirrored
MIRROR: Final = "graft-mirror"
TOOL_DIRECTORIES: Final = {".git", ".hg", ".graft", ".hypothesis", "__pycache__", "node_modules", "CMakeFiles"}
ENVIRONMENT_MARKERS: Final = ("pyvenv.cfg", "conda-meta")
TOOL_MARKERS: Final = (*ENVIRONMENT_MARKERS, "CACHEDIR.TAG", "CMakeCache.txt")


class Stamp(NamedTuple):
    """The part of a file's status that reveals a change. A directory has only its mode."""

    mode: int
    inode: int = 0
    size: int = 0
    modified_ns: int = 0


def stamp_of(status: os.stat_result) -> Stamp:
    if stat.S_ISDIR(status.st_mode):
        return Stamp(status.st_mode)
    return Stamp(status.st_mode, *write_stamp(status))


def is_tool_directory(path: str) -> bool:
    """Return whether a directory holds version history, packages or a cache, rather than the project's data."""
    name = os.path.basename(path)
    is_known = name in TOOL_DIRECTORIES or name.startswith(SCRATCH_PREFIX) or name.endswith(".git")
    return is_known or any(os.path.exists(f"{path}/{marker}") for marker in TOOL_MARKERS)


def _is_worth_copying(tool_directory: str) -> bool:
    """Return False for the files of Graft and Python. An environment refers to itself by its absolute path."""
    if os.path.basename(tool_directory).startswith((".graft", "__pycache__", SCRATCH_PREFIX)):
        return False
    return not any(os.path.exists(f"{tool_directory}/{marker}") for marker in ENVIRONMENT_MARKERS)


class ScratchView:
    """A mirror of the directory `original` below the empty directory `root`. `cwd` and `temporary` are writable.

    The *name* of an entry is the absolute path that it has outside the simulation. Raises `UsageError` on a full disk.
    """

    def __init__(self, root: Path, original: Path) -> None:
        self.root, self.original = root.resolve(), original
        self._run = 0
        self._is_confined = are_files_confined()
        self._sources: dict[str, str] = {}  # the real path of each name, with parents before their children
        self._stamps: dict[str, Stamp] = {}  # of the pristine entries
        self._placeholders: set[str] = set()
        self._aliases: dict[str, str] = {}  # the user's links, and the names that they lead to
        self._trees = {original: original}  # the real paths that are mirrored in full, and their names
        self._opened: set[str] = set()  # by Python for writing in this run
        self._inherited: set[str] = set()
        self._mirror.mkdir(parents=True)
        self.temporary.mkdir()
        for directory in (*reversed(original.parents), original):
            self._sources[str(directory)] = str(directory)
            self._create(str(directory))
        self._copy_in_advance(self._add_children(str(original)))

    @property
    def _mirror(self) -> Path:
        """A new path in each run, because libraries such as DuckDB cache open files by their path."""
        return self.root / str(self._run) / MIRROR

    @property
    def cwd(self) -> Path:
        return Path(self._location(str(self.original)))

    @property
    def temporary(self) -> Path:
        return self._mirror.with_name("tmp")

    def not_copied(self) -> list[str]:
        """Return the relative paths of the project's data that exceeded the limits."""
        names = (name for name in self._placeholders if os.path.exists(name) and not is_tool_directory(name))
        return self._relative(names)

    def read_only_tool_directory(self, text: str) -> str:
        """Return the relative path of a tool directory that was not copied and that a message names, or ""."""
        names = (name for name in self._placeholders if re.search(rf"{re.escape(name)}(?![\w./-])", text))
        return min(self._relative(filter(is_tool_directory, names)), default="")

    def changes(self) -> tuple[list[str], list[str], list[str]]:
        """Return the relative paths that were written, added and deleted. A written one may also be a directory."""
        stamps = self._scan(str(self.original))
        written = self._changed(stamps)
        added = (name for name in written if name not in self._stamps and not stat.S_ISDIR(stamps[name].mode))
        regular = (name for name in written if not stat.S_ISLNK(stamps[name].mode))
        return self._relative(regular), self._relative(added), self._relative(self._stamps.keys() - stamps)

    def without_tool_files(self, names: Iterable[str]) -> list[str]:
        """Return the relative paths that are in no tool directory, whether that is new or has been deleted."""

        @cache
        def belongs_to_tool(directory: str) -> bool:
            if not directory:
                return False
            is_tool = any(is_tool_directory(f"{top}/{directory}") for top in (self.cwd, self.original))
            return is_tool or belongs_to_tool(os.path.dirname(directory))

        return [name for name in names if not belongs_to_tool(os.path.dirname(name))]

    def restore(self) -> None:
        """Undo the changes of a run. A file that it opened is replaced in any case, since it may still be locked."""
        _remove(str(self.temporary))
        self._mirror.parent.rename(self.root / str(self._run + 1))
        self._run += 1
        self.temporary.mkdir()
        stamps = self._scan("/")
        changed = set(self._changed(stamps))
        for name in changed:
            _remove(self._location(name))
        trees = tuple(f"{name}/" for name in changed if stat.S_ISDIR(stamps[name].mode))
        for name in [name for name in self._sources if name not in stamps or name in changed or name.startswith(trees)]:
            self._create(name)
        self._opened.clear()
        self._inherited.clear()

    def inherit(self, other: ScratchView) -> None:
        """Copy the directories and files that were written in `other`, once in each run."""
        for name in [name for name in other.changes()[0] if name not in self._inherited]:
            self._inherited.add(name)
            if self.prepare_write(self.cwd / name, follow=True):
                if (other.cwd / name).is_dir():
                    (self.cwd / name).mkdir(exist_ok=True)
                elif (other.cwd / name).is_file():
                    shutil.copy2(other.cwd / name, self.cwd / name)

    def prepare_read(self, path: Path) -> None:
        """Make an absolute path readable."""
        if not self._is_confined and not os.path.exists(path):
            self._expand(path, max_bytes=math.inf)

    def prepare_write(self, path: Path, *, follow: bool) -> bool:
        """Make an absolute path writable if that affects only the view, and return whether it does.

        `follow`: the operation acts on the target of a final link.
        """
        self._expand(path if follow else path.parent, MAX_COPY_BYTES)
        location = Path(os.path.realpath(path)) if follow else _resolve_parent(path)
        if (name := self._name(location)) in self._stamps and stat.S_ISREG(self._stamps[name].mode):
            if follow and self._stamps[name].size > MAX_COPY_BYTES:
                return False
            self._opened.add(name)
        return self.is_writable(location)

    def prepare_listing(self, path: Path) -> None:
        """Copy a directory's subdirectories, because recursive walks do not follow links."""
        self._expand(path, max_bytes=0)
        if directory := self._name(Path(os.path.realpath(path))):
            for name in [name for name in self._placeholders if os.path.dirname(name) == directory]:
                if os.path.isdir(name) and not is_tool_directory(name):
                    self._copy(name)

    def is_writable(self, resolved: Path) -> bool:
        return resolved.is_relative_to(self.cwd) or resolved.is_relative_to(self.temporary)

    def locate(self, real: Path) -> Path:
        """Return the location of a real directory's mirror, or the directory itself if it has none."""
        location = Path(self._location(str(real)))
        self._expand(location, max_bytes=0)
        return location if location.is_dir() else real

    def real_name(self, path: Path) -> str:
        """Return the path that a task would use outside the simulation."""
        return os.path.normpath(path).rpartition(f"/{MIRROR}")[2]

    def hide_location(self, text: str) -> str:
        """Remove the view's random directory from the paths in a string."""
        return re.sub(rf"{re.escape(str(self.root))}/\d+(/{MIRROR})?", "", text)

    def _location(self, name: str) -> str:
        return f"{self.root}/{self._run}/{MIRROR}{name}"

    def _name(self, location: Path) -> str:
        """Return the name of a resolved location, or "" if it is outside the mirror."""
        mirror = self._location("")
        if not f"{location}/".startswith(f"{mirror}/"):
            return ""
        return str(location).removeprefix(mirror) or "/"

    def _relative(self, names: Iterable[str]) -> list[str]:
        prefix = os.path.join(self.original, "")
        return sorted(name.removeprefix(prefix) for name in names if name.startswith(prefix))

    def _scan(self, top: str) -> dict[str, Stamp]:
        """Return the stamps of the entries below a directory, by name."""
        stamps: dict[str, Stamp] = {}
        pending, start = [self._location(top)], len(self._location(""))
        while pending:
            with suppress(OSError), os.scandir(pending.pop()) as entries:
                for entry in entries:
                    stamps[entry.path[start:]] = stamp_of(entry.stat(follow_symlinks=False))
                    if entry.is_dir(follow_symlinks=False):
                        pending.append(entry.path)
        return stamps

    def _changed(self, stamps: dict[str, Stamp]) -> list[str]:
        return [name for name, stamp in stamps.items() if name in self._opened or stamp != self._stamps.get(name)]

    def _copy_in_advance(self, children: list[str]) -> None:
        """Copy the working directory: shallow directories first, small files first, and tool directories last.

        Without the kernel's help, native code can read only copies, so the rest of the repository follows.
        """
        ancestors = [path for path in self.original.parents if 0 < _count_entries(str(path)) <= MAX_SIBLINGS]
        siblings = [name for ancestor in ancestors for name in self._add_children(str(ancestor))]
        tops = (path for path in (self.original, *self.original.parents) if os.path.exists(path / ".git"))
        repository = next((path for path in tops if path != Path.home() and not self._is_confined), self.original)
        free_bytes = MAX_COPY_BYTES
        tool_directories: list[str] = []
        # All share one budget, so the order decides what gets only a placeholder. Files are copied after the walk,
        # when their sizes are known, so that a large one cannot crowd out many small ones.
        for names in (children, [name for name in siblings if Path(name).is_relative_to(repository)]):
            pending, files = deque(names), list[tuple[int, str]]()
            while pending:
                with suppress(OSError):
                    if stat.S_ISREG((status := os.stat(name := pending.popleft())).st_mode):
                        files.append((status.st_size, name))
                    elif is_tool_directory(name):
                        tool_directories.append(name)
                    elif len(self._sources) + _count_entries(name) <= MAX_ENTRIES:
                        pending += self._copy(name)
            for size, name in sorted(files)[:MAX_ENTRIES]:
                if size <= free_bytes:
                    free_bytes -= size
                    self._copy(name)
        for name in filter(_is_worth_copying, tool_directories):
            if Path(name).is_relative_to(self.original):
                free_bytes -= self._copy_whole(name, free_bytes)

    def _copy_whole(self, directory: str, free_bytes: int) -> int:
        """Copy a directory only if all of it fits, since a tool cannot work on a part. Return the bytes copied."""
        size = 0
        entries = len(self._sources)
        for parent, directories, files in os.walk(directory):
            entries += len(directories) + len(files)
            for file in files:
                with suppress(OSError):
                    size += os.lstat(f"{parent}/{file}").st_size
            if entries > MAX_ENTRIES or size > free_bytes:
                return 0
        pending = [directory]
        while pending:
            # The targets of links were not measured.
            pending += (name for name in self._copy(pending.pop()) if not os.path.islink(name))
        return size

    def _expand(self, path: Path, max_bytes: float) -> None:
        """Replace the placeholders along a path with copies, except for a file that exceeds `max_bytes`."""
        if not path.is_relative_to(self.root):
            return
        prefix = str(self.root)
        for part in path.parts[len(self.root.parts) :]:
            prefix = f"{prefix}/{part}"
            # Placeholders and aliases are links. Resolving every other prefix too would take quadratic time.
            if not os.path.islink(prefix):
                continue
            if (name := self._name(_resolve_parent(Path(prefix)))) in self._aliases:
                self._expand(Path(self._location(self._aliases[name])), max_bytes)
            elif name in self._placeholders and (not os.path.isfile(name) or os.path.getsize(name) <= max_bytes):
                self._copy(name)

    def _copy(self, name: str) -> list[str]:
        """Replace a placeholder that no task has changed, and return the placeholders inside the copy."""
        try:
            is_pristine = stamp_of(os.lstat(self._location(name))) == self._stamps[name]
        except OSError:
            return []
        if not is_pristine or not (os.path.isfile(name) or os.path.isdir(name)):
            return []
        os.unlink(self._location(name))
        self._placeholders.remove(name)
        self._create(name)
        return self._add_children(name) if stat.S_ISDIR(self._stamps[name].mode) else []

    def _add_children(self, directory: str) -> list[str]:
        """Mirror the entries of a directory as placeholders, which are returned, and as aliases."""
        names: list[str] = []
        with suppress(OSError):
            names = [os.path.join(directory, child) for child in sorted(os.listdir(directory))]
        for name in [name for name in names if name not in self._sources]:
            self._sources[name] = source = os.path.realpath(name)
            if os.path.islink(name) and (target := self._mirrored_target(name, Path(source))):
                self._aliases[name] = target
            else:
                self._placeholders.add(name)
            self._create(name)
        return [name for name in names if name in self._placeholders]

    def _mirrored_target(self, link: str, target: Path) -> str:
        """Return the name of a link's target if that is mirrored already. Otherwise, the target replaces the link."""
        if target.is_symlink():  # a loop
            return ""
        for tree, name in self._trees.items():
            if target.is_relative_to(tree):
                return str(name / target.relative_to(tree))
        if self.original.is_relative_to(target):
            return str(target)
        if Path(link).is_relative_to(self.original):
            self._trees[target] = Path(link)
        return ""

    def _create(self, name: str) -> None:
        """Create the pristine entry for a name. A file that cannot be read becomes a placeholder."""
        source, location = self._sources[name], self._location(name)
        try:
            if name in self._aliases:
                os.symlink(os.path.relpath(self._aliases[name], os.path.dirname(name)), location)
            elif name in self._placeholders:
                os.symlink(source if self._is_confined else f"{self.root}/not-copied{source}", location)
            elif os.path.isdir(source):
                os.makedirs(location, exist_ok=True)
            else:
                shutil.copy2(source, location)
            self._stamps[name] = stamp_of(os.lstat(location))
        except OSError as error:
            if error.errno in (errno.ENOSPC, errno.EDQUOT):
                message = f"cannot copy {source} for the real tasks: {error.strerror}"
                raise UsageError(message, hint="set TMPDIR to a directory with more space") from None
            if name not in self._placeholders and name not in self._aliases:
                _remove(location)
                self._placeholders.add(name)
                self._create(name)


class _SharedView:
    """The view that the runs of a simulation use in turn. A process keeps only that of its latest simulation."""

    def __init__(self) -> None:
        self._owner: tuple[object, Path, int] | None = None
        self.view: ScratchView | None = None
        atexit.register(self.discard)

    def pristine(self, simulation: object) -> ScratchView:
        """Return the view of a simulation, without the changes of earlier runs."""
        if self.view and self._owner and self._owner[0] is simulation and self._owner[1:] == (Path.cwd(), os.getpid()):
            self.view.restore()
        else:
            self.discard()
            self.view, self._owner = create_view(), (simulation, Path.cwd(), os.getpid())
        return self.view

    def discard(self) -> None:
        """Remove the view. A further run would copy the files again."""
        if self.view and self._owner and self._owner[2] == os.getpid():  # a fork leaves it to its parent
            with suppress(OSError):
                _remove(str(self.view.root))
        self.view = None


shared_view: Final = _SharedView()


def create_view() -> ScratchView:
    """Copy the working directory. Outside `protected_process`, the caller must remove the view's root."""
    root = tempfile.mkdtemp(prefix=SCRATCH_PREFIX, dir=scratch_root())
    try:
        return ScratchView(Path(root), Path.cwd())
    except BaseException:
        _remove(root)
        raise


def _count_entries(directory: str) -> int:
    try:
        return len(os.listdir(directory))
    except OSError:
        return 0


def _remove(path: str) -> None:
    """Remove a file, a link or a directory tree, even if a task has write-protected it."""
    with suppress(FileNotFoundError, NotADirectoryError):
        if not stat.S_ISDIR(os.lstat(path).st_mode):
            os.unlink(path)
            return
        os.chmod(path, stat.S_IRWXU)
        for child in os.listdir(path):
            _remove(f"{path}/{child}")
        os.rmdir(path)


def _resolve_parent(path: Path) -> Path:
    return Path(os.path.normpath(Path(os.path.realpath(path.parent), path.name)))
