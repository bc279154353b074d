"""Scanning, packing and updating one member's copy of a run's directories. Everything here blocks.

The member may have privileges that the run's steps lack, and a step can replace any path with a link at any time. So
each path is opened one name at a time, never through a link. Only what belongs to the steps' user is read, and what is
created is given to that user, without setuid bits.
"""

from __future__ import annotations

import errno
import os
import re
import shutil
import stat
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from hashlib import blake2b, sha256
from pathlib import PurePath
from typing import IO, Final, NamedTuple

from graft.api.bundle_contents import PRIVATE_KEY, is_likely_credential
from graft.api.bundles import BundledFile
from graft.errors import StorageError
from graft.interfaces import BlobStore
from graft.plan.artifacts import PERMISSIONS
from graft.service.carried_files import journal
from graft.service.carried_files.journal import Change, Pending
from graft.utilities.file_stamps import file_stamp
from graft.worker.cache.file_references import TOOL_DIRECTORIES, TOOL_MARKERS
from graft.worker.files.file_clock import wait_for_file_clock
from graft.worker.logs.redaction import Redactor

CHUNK_BYTES: Final = 1 << 20
OVERLAP_BYTES: Final = 16 << 10  # The longest line of a secret that is found across two chunks.
VERSION_BYTES: Final = 12
# The headers of SQLite's database and write-ahead log, and of DuckDB's database, which starts with a checksum.
DATABASE_HEADER: Final = re.compile(rb"SQLite format 3\0|\x37\x7f\x06[\x82\x83]|.{8}DUCK", re.DOTALL)
HEADER_BYTES: Final = 16
MIN_DATABASE_BYTES: Final = 512  # the smallest page

_DIRECTORY_FLAGS: Final = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW
_TOOL_NAMES: Final = frozenset(map(os.fsencode, TOOL_DIRECTORIES))
_TOOL_MARKERS: Final = [frozenset(map(os.fsencode, markers)) for markers in TOOL_MARKERS]


class Signature(NamedTuple):
    """The metadata by which a change is noticed. That of a directory has only a mode."""

    mode: int
    inode: int = 0
    size: int = 0
    mtime_ns: int = 0
    ctime_ns: int = 0

    @classmethod
    def of(cls, status: os.stat_result) -> Signature:
        if stat.S_ISDIR(status.st_mode):
            return cls(status.st_mode)
        return cls(status.st_mode, *file_stamp(status))


TOOL: Final = Signature(0)
"""A tool's directory, such as a virtual environment, whose contents are not scanned."""

Scan = dict[bytes, Signature]


class TooManyFiles(Exception):
    """A scan has exceeded its limit."""


class Tree:
    """The directories of a copy, by the first name of their paths. `owner` is the user and the group of its steps."""

    def __init__(self, roots: Mapping[bytes, bytes], owner: tuple[int, int]) -> None:
        self._roots = roots
        self._owner = owner
        self._is_confined = owner[0] != os.geteuid()

    # Reading

    def scan(self, limit: int | None = None) -> Scan:
        """Return the signature of every path. Raises TooManyFiles, or OSError unless a step has caused that."""
        found: Scan = {}
        pending = list(self._roots)
        while pending:
            directory = pending.pop()
            with _ignoring_steps(), self._open_directory(directory) as descriptor:
                names = set(map(os.fsencode, os.listdir(descriptor)))
                if directory not in self._roots and any(markers <= names for markers in _TOOL_MARKERS):
                    found[directory] = TOOL
                    continue
                if limit is not None and len(found) + len(names) > limit:
                    raise TooManyFiles
                for name in names - {b"__pycache__"}:
                    path = directory + b"/" + name
                    signature = _signature(name, descriptor)
                    if signature is None:
                        continue
                    is_directory = stat.S_ISDIR(signature.mode)
                    found[path] = TOOL if is_directory and name in _TOOL_NAMES else signature
                    if is_directory and name not in _TOOL_NAMES:
                        pending.append(path)
        return found

    def _walk_tool(self, path: bytes) -> Iterator[tuple[bytes, int]]:
        """Yield the path and the change time of each file in a tool's directory. Raises OSError, as `scan` does."""
        pending = [path]
        while pending:
            directory = pending.pop()
            with _ignoring_steps(), self._open_directory(directory) as descriptor, os.scandir(descriptor) as entries:
                for entry in entries:
                    inner = directory + b"/" + os.fsencode(entry.name)
                    if not entry.is_dir(follow_symlinks=False):
                        yield inner, entry.stat(follow_symlinks=False).st_ctime_ns
                    elif entry.name != "__pycache__":
                        pending.append(inner)

    def has_changed_inside(self, path: bytes, since_ns: int) -> bool:
        return any(ctime_ns >= since_ns for _, ctime_ns in self._walk_tool(path))

    def starts_with(self, previous: Change) -> bool:
        """Return whether a file still has an earlier version at its start. If that was not stored, assume so."""
        checksum = sha256()
        with _ignoring_steps(), self._open_file(previous.path) as file:
            while previous.sha256 and (chunk := file.read(min(CHUNK_BYTES, previous.size - file.tell()))):
                checksum.update(chunk)
        return previous.sha256 in (b"", checksum.digest())

    def describe(self, known: Scan, found: Scan) -> list[Change]:
        """Return the differences between two scans. Files have yet to be passed to `pack`."""
        tools = tuple(path + b"/" for path, signature in found.items() if signature == TOOL)
        deleted = [path for path in known.keys() - found.keys() if not path.startswith(tools)]
        changed = [path for path, signature in found.items() if known.get(path) != signature]
        if len(deleted) + len(changed) > journal.MAX_CHANGES:
            return self._summarize({*deleted, *changed})
        # A second write in the same tick of the clock would not change a signature.
        wait_for_file_clock(max((found[path].ctime_ns for path in changed), default=1))
        changes = [Change(path, "deleted", b"deleted") for path in deleted]
        for path in changed:
            signature = found[path]
            change = Change(path, "file", mode=signature.mode & PERMISSIONS, size=signature.size)
            change.mtime_ns = signature.mtime_ns
            if signature == TOOL:
                change = Change(path, "opaque", journal.TOOL_VERSION, problem=journal.TOOL)
                if change.is_tool:
                    change.sha256 = _digest(b"\0".join(sorted(name for name, _ in self._walk_tool(path))))
            elif stat.S_ISDIR(signature.mode):
                change.kind = "directory"
                change.version = b"%o" % signature.mode
            elif stat.S_ISLNK(signature.mode):
                change.kind = "link"
                change.target = self._read_link(path)
                change.version = _digest(change.target)
            else:
                change.version = _digest(repr(signature).encode())
                change.is_database = signature.size >= MIN_DATABASE_BYTES and self._is_database(path)
            changes.append(change)
        return changes

    def _summarize(self, paths: set[bytes]) -> list[Change]:
        """Record names only, and for as few directories as necessary."""
        version = os.urandom(VERSION_BYTES)
        summary = journal.summarize(paths, journal.MAX_CHANGES)
        return [Change(path, "opaque", version, problem=journal.TOO_MANY) for path in summary]

    def _is_database(self, path: bytes) -> bool:
        header = b""
        with _ignoring_steps(), self._open_file(path) as file:
            header = file.read(HEADER_BYTES)
        return DATABASE_HEADER.match(header) is not None

    def _read_link(self, path: bytes) -> bytes:
        target = b""
        with _ignoring_steps(), self._open_directory(os.path.dirname(path)) as parent:
            target = os.readlink(os.path.basename(path), dir_fd=parent)
        for name, root in self._roots.items():
            if (target + b"/").startswith(root + b"/"):
                return b"\0" + name + target.removeprefix(root)
        return target

    def pack(self, files: Iterable[Change], pack: IO[bytes], budget: int, secrets: Redactor) -> None:
        """Write the smallest files to `pack`, up to `budget` bytes. Give the others a `problem`. Raises OSError."""
        for change in sorted(files, key=lambda change: change.size):
            change.offset = pack.tell()
            change.problem = journal.NOT_STORED
            if is_likely_credential(os.fsdecode(change.path.partition(b"/")[2])):
                change.problem = journal.CREDENTIAL
            elif change.offset + change.size > budget:
                change.problem = journal.TOO_LARGE
            else:
                with _ignoring_steps(), self._open_file(change.path) as file:
                    change.problem = _copy_into(pack, file, change, secrets)
            if change.problem:
                pack.truncate(pack.seek(change.offset))

    @contextmanager
    def _open_file(self, path: bytes) -> Iterator[IO[bytes]]:
        with self._open_directory(os.path.dirname(path)) as parent:
            descriptor = os.open(os.path.basename(path), os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK, dir_fd=parent)
        with open(descriptor, "rb", buffering=0) as file:
            self._check_owner(descriptor)
            if not stat.S_ISREG(os.fstat(descriptor).st_mode):
                raise FileNotFoundError
            yield file

    @contextmanager
    def _open_directory(self, path: bytes, *, creates: bool = False) -> Iterator[int]:
        root, *names = path.split(b"/")
        if creates:
            os.makedirs(os.path.dirname(self._roots[root]), exist_ok=True)
        descriptor: int | None = None
        try:
            for name in (self._roots[root], *names):
                if creates:
                    with suppress(FileExistsError):
                        os.mkdir(name, 0o700 if descriptor is None else 0o755, dir_fd=descriptor)
                        self._give_away(name, descriptor)
                parent = descriptor
                descriptor = os.open(name, _DIRECTORY_FLAGS, dir_fd=parent)
                if parent is not None:
                    os.close(parent)
                self._check_owner(descriptor)
            assert descriptor is not None
            yield descriptor
        finally:
            if descriptor is not None:
                os.close(descriptor)

    def _check_owner(self, descriptor: int) -> None:
        """Refuse what a step could not have read itself, such as a hard link to another user's file."""
        if self._is_confined and os.fstat(descriptor).st_uid != self._owner[0]:
            raise PermissionError(errno.EACCES, "it belongs to another user")

    # Writing

    def apply(
        self, due: Sequence[Pending], known: Scan, busy_since_ns: int, blobs: BlobStore
    ) -> tuple[dict[bytes, Signature | None], dict[bytes, str]]:
        """Apply changes. Return the new signatures of their paths, and the reasons why others were not applied.

        A path that differs from `known` has unrecorded changes. It stays if it has changed since `busy_since_ns`, when
        the oldest running attempt started. Otherwise it is a leftover of a lost attempt.
        """
        signatures: dict[bytes, Signature | None] = {}
        failures: dict[bytes, str] = {}
        # Deletions come first and in reverse, so that a directory is emptied before it is removed or replaced.
        deletions = [pending for pending in reversed(due) if pending.change.kind == "deleted"]
        for pending in (*deletions, *(pending for pending in due if pending.change.kind != "deleted")):
            change = pending.change
            path = change.path
            directory, _, name = path.rpartition(b"/")
            if change.problem:
                failures[path] = change.problem
            creates = change.kind != "deleted" and not change.problem
            try:
                with self._open_directory(directory or path, creates=creates) as parent:
                    current = _signature(name, parent) if directory else None
                    if current is not None and _is_in_place(change, current):
                        signatures[path] = TOOL if change.kind == "opaque" else current
                    elif current and current != known.get(path) and current.ctime_ns >= busy_since_ns:
                        failures[path] = journal.CONFLICT
                    elif not change.problem:
                        self._write(change, pending.pack, parent, current, blobs)
                        signatures[path] = _signature(name, parent)
            except StorageError:
                failures[path] = journal.UNREACHABLE
            except OSError as error:
                if change.kind == "deleted" and error.errno in (errno.ENOENT, errno.ENOTDIR, errno.ELOOP):
                    signatures[path] = None  # Its directory is gone, and so it is too.
                else:
                    failures.setdefault(path, journal.NOT_WRITTEN)
        # A change with a `problem` has not failed if its path turned out to be in place already.
        return signatures, {path: reason for path, reason in failures.items() if path not in signatures}

    def _write(self, change: Change, pack: str, parent: int, current: Signature | None, blobs: BlobStore) -> None:
        name = os.path.basename(change.path)
        is_directory = current is not None and stat.S_ISDIR(current.mode)
        if change.kind == "directory":
            if current is not None and not is_directory:
                os.unlink(name, dir_fd=parent)
            with self._open_directory(change.path, creates=True) as descriptor:
                os.fchmod(descriptor, change.mode | stat.S_IRWXU)
        elif change.kind == "deleted" and is_directory and change.version == journal.TOOL_VERSION:
            shutil.rmtree(name, dir_fd=parent)
        elif change.kind == "deleted" and is_directory:
            with suppress(OSError):  # It has files that the other member did not have.
                os.rmdir(name, dir_fd=parent)
        elif change.kind == "deleted":
            os.unlink(name, dir_fd=parent)
        else:
            temporary = b".graft-%b" % os.urandom(8).hex().encode()
            try:
                self._create(temporary, change, pack, parent, blobs)
                if is_directory:
                    os.rmdir(name, dir_fd=parent)
                os.rename(temporary, name, src_dir_fd=parent, dst_dir_fd=parent)
            finally:
                with suppress(FileNotFoundError):
                    os.unlink(temporary, dir_fd=parent)

    def _create(self, name: bytes, change: Change, pack: str, parent: int, blobs: BlobStore) -> None:
        if change.kind == "link":
            root, separator, rest = change.target[1:].partition(b"/")
            is_inside = change.target.startswith(b"\0")
            os.symlink(self._roots[root] + separator + rest if is_inside else change.target, name, dir_fd=parent)
            return  # Its owner does not matter.
        with open(os.open(name, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600, dir_fd=parent), "wb") as file:
            if remaining := change.size:
                with closing(blobs.read(pack, change.offset)) as chunks:  # type: ignore[type-var]
                    while remaining:
                        remaining -= file.write(next(chunks)[:remaining])
            file.flush()
            os.fchmod(file.fileno(), change.mode & PERMISSIONS)
            os.utime(file.fileno(), ns=(change.mtime_ns, change.mtime_ns))
            if self._is_confined:
                os.fchown(file.fileno(), *self._owner)

    def _give_away(self, name: bytes, parent: int | None) -> None:
        """Transfer a new directory. It is opened, because a step may have put a hard link in its place."""
        if self._is_confined:
            descriptor = os.open(name, _DIRECTORY_FLAGS, dir_fd=parent)
            try:
                os.fchown(descriptor, *self._owner)
            finally:
                os.close(descriptor)


def as_bundled(found: Scan, files: Sequence[BundledFile], unpacked_ns: int) -> Scan:
    """Return the part of a scan that is as the bundle has it."""
    bundled = {b"./" + os.fsencode(file.path): file for file in files}
    parents = {os.fsencode(f"./{parent}") for file in files for parent in PurePath(file.path).parents}

    def is_original(path: bytes, signature: Signature) -> bool:
        file = bundled.get(path)
        has_same_size = file is not None and (file.is_directory or file.size == signature.size)
        return (has_same_size or path in parents) and signature.mtime_ns < unpacked_ns

    return {path: signature for path, signature in found.items() if is_original(path, signature)}


def restoration(file: BundledFile, unpacked_ns: int) -> Pending:
    """Return the change that makes a path as the bundle has it."""
    path = b"./" + os.fsencode(file.path)
    if file.link:
        return Pending(Change(path, "link", target=b"\0./" + os.fsencode(file.link)), "", ())
    mode = 0o755 if file.is_program or file.is_directory else 0o644
    kind: journal.Kind = "directory" if file.is_directory else "file"
    return Pending(Change(path, kind, mode=mode, size=file.size, mtime_ns=unpacked_ns - 1), file.sha256, ())


def _copy_into(pack: IO[bytes], file: IO[bytes], change: Change, secrets: Redactor) -> str:
    """Copy a file, and set the hashes and the `size` of its change. Return its `problem`, if it has one."""
    content = blake2b(b"%o " % change.mode, digest_size=VERSION_BYTES)
    checksum = sha256()
    size = 0
    previous = b""
    # A running step may be extending the file. The next scan finds the rest.
    while chunk := file.read(min(CHUNK_BYTES, change.size - size)):
        if (not size and PRIVATE_KEY in chunk[:100]) or (secrets and secrets.matches(previous + chunk)):
            return journal.CREDENTIAL
        previous = chunk[-OVERLAP_BYTES:]
        content.update(chunk)
        checksum.update(chunk)
        size += pack.write(chunk)
    change.version = content.digest()
    change.sha256 = checksum.digest()
    change.size = size
    return ""


def _is_in_place(change: Change, current: Signature) -> bool:
    """Return whether a path already is as a change describes it, as on its writer after a restart."""
    if change.kind == "opaque":
        return change.problem == journal.TOOL
    expected = (stat.S_IFREG | change.mode, change.size, change.mtime_ns)
    return change.kind == "file" and (current.mode, current.size, current.mtime_ns) == expected


def _signature(name: bytes, parent: int) -> Signature | None:
    """Return the signature of a file, a link or a directory, or None for anything else."""
    try:
        status = os.stat(name, dir_fd=parent, follow_symlinks=False)
    except FileNotFoundError:
        return None
    is_carried = stat.S_IFMT(status.st_mode) in (stat.S_IFREG, stat.S_IFLNK, stat.S_IFDIR)
    return Signature.of(status) if is_carried else None


def _digest(data: bytes) -> bytes:
    return blake2b(data, digest_size=VERSION_BYTES).digest()


@contextmanager
def _ignoring_steps() -> Iterator[None]:
    """Ignore the errors that a step causes by removing, replacing or protecting a path."""
    try:
        yield
    except OSError as error:
        if error.errno not in (None, errno.ENOENT, errno.ENOTDIR, errno.ELOOP, errno.EACCES, errno.EINVAL, errno.ENXIO):
            raise
