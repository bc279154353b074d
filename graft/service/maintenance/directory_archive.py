"""The encrypted form of an unsuccessful run's scratch or working directory, which `graft retry` may need.

An archive is a stream of length-prefixed entries, parents first, each followed by its content. `tarfile` was rejected
because it opens files by path, so a step could swap one for a link to the member's key. Everything here blocks.

Steps tell their run's files from leftovers by ctime, which cannot be restored. Extraction therefore updates the write
ledger, and preserves which files changed after the root's mtime, the time at which a bundle was unpacked.
"""

from __future__ import annotations

import os
import shutil
import stat
import tempfile
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import BinaryIO, NoReturn

import msgspec

from graft.platform.disks import sync_file
from graft.platform.files import rename_directory, sync_directory
from graft.security.keys.file_keys import file_cipher
from graft.security.keys.streams import as_file, decrypt_stream, encrypt_stream
from graft.storage.blobs import BLOB_CHUNK_BYTES
from graft.worker.files.file_clock import wait_for_file_clock
from graft.worker.files.write_ledger import private_link, read_entry, write_entry


class _Entry(msgspec.Struct, frozen=True, array_like=True):
    path: bytes
    mode: int
    owner: tuple[int, int]
    mtime_ns: int
    size: int
    target: bytes  # of a symbolic link, or an earlier entry's path for a hard link
    is_in_ledger: bool  # the write ledger describes this version of the file
    is_old: bool  # unchanged since the root's mtime


def write_archive(root: str, archive: str, key: bytes, scratch: str) -> None:
    """Archive `root` atomically and durably, omitting sockets and pipes. Raises OSError.

    `scratch` is the run's scratch directory, which locates its write ledger.
    """
    descriptor, temporary = tempfile.mkstemp(prefix=".new-", dir=os.path.dirname(archive))
    try:
        with open(descriptor, "wb") as file:
            file.writelines(encrypt_stream(file_cipher(key), _serialize(root, scratch)))
            file.flush()
            sync_file(descriptor)
        os.replace(temporary, archive)
    finally:
        Path(temporary).unlink(missing_ok=True)
    sync_directory(Path(archive).parent)


def _raise(error: OSError) -> NoReturn:
    raise error


def _serialize(root: str, scratch: str) -> Iterator[bytes]:
    header = partial(_header, root, os.stat(root).st_mtime_ns, scratch)
    linked: dict[tuple[int, int], str] = {}  # inode -> its first path
    for directory, subdirectories, files, parent in os.fwalk(root, onerror=_raise):
        yield header(directory, os.fstat(parent))
        for name in (*subdirectories, *files):
            path, status = os.path.join(directory, name), os.lstat(name, dir_fd=parent)
            if stat.S_ISLNK(status.st_mode):
                yield header(path, status, os.readlink(name, dir_fd=parent))
                if name in subdirectories:
                    subdirectories.remove(name)
            elif first := linked.get((status.st_dev, status.st_ino)):
                yield header(path, status, os.path.relpath(first, root))
            elif stat.S_ISREG(status.st_mode):
                if status.st_nlink > 1:
                    linked[status.st_dev, status.st_ino] = path
                yield header(path, status)
                with open(os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK, dir_fd=parent), "rb") as file:
                    yield from _read_exactly(file, status.st_size)


def _header(root: str, root_mtime_ns: int, scratch: str, path: str, status: os.stat_result, target: str = "") -> bytes:
    written = read_entry(private_link(scratch, path))
    entry = _Entry(
        os.fsencode(os.path.relpath(path, root)),
        status.st_mode,
        (status.st_uid, status.st_gid),
        status.st_mtime_ns,
        status.st_size,
        os.fsencode(target),
        written is not None and written.ctime_ns == status.st_ctime_ns,
        status.st_ctime_ns <= root_mtime_ns,
    )
    data = msgspec.msgpack.encode(entry)
    return len(data).to_bytes(4) + data


def _read_exactly(file: BinaryIO, size: int) -> Iterator[bytes]:
    while size:
        if not (chunk := file.read(min(size, BLOB_CHUNK_BYTES))):
            raise OSError("a file was truncated while it was being read")
        size -= len(chunk)
        yield chunk


def extract_archive(root: str, archive: str, key: bytes, scratch: str) -> None:
    """Recreate a directory atomically. Raises OSError or StoreCorrupt."""
    staging = Path(tempfile.mkdtemp(prefix=".new-", dir=os.path.dirname(root)))
    try:
        entries = []
        with open(archive, "rb") as stored, as_file(decrypt_stream(file_cipher(key), stored)) as file:
            while length := int.from_bytes(file.read(4)):
                entries.append(entry := msgspec.msgpack.decode(file.read(length), type=_Entry))
                if entry.path != b".":
                    _create(staging, entry, file)
        _restore_tree(staging, entries, root, scratch)
        rename_directory(staging, root)
    finally:
        shutil.rmtree(staging, ignore_errors=True)


def _create(staging: Path, entry: _Entry, content: BinaryIO) -> None:
    path = staging / os.fsdecode(entry.path)
    if stat.S_ISDIR(entry.mode):
        path.mkdir()
    elif stat.S_ISLNK(entry.mode):
        os.symlink(entry.target, path)
    elif entry.target:
        os.link(staging / os.fsdecode(entry.target), path, follow_symlinks=False)
    else:
        with open(path, "xb") as file:
            file.writelines(_read_exactly(content, entry.size))


def _restore_tree(staging: Path, entries: list[_Entry], root: str, scratch: str) -> None:
    top, *contents = entries
    old = [_restore_metadata(staging, entry) for entry in reversed(contents) if entry.is_old]
    boundary_ns = max([staging.stat().st_mtime_ns, *old])
    wait_for_file_clock(boundary_ns)
    for entry in reversed(contents):
        if not entry.is_old:
            _restore_metadata(staging, entry)
    for name in (os.fsdecode(entry.path) for entry in contents if entry.is_in_ledger):
        if written := read_entry(link := private_link(scratch, os.path.join(root, name))):
            write_entry(link, written._replace(ctime_ns=(staging / name).lstat().st_ctime_ns))
    _restore_metadata(staging, msgspec.structs.replace(top, mtime_ns=boundary_ns))  # last, so steps cannot interfere


def _restore_metadata(staging: Path, entry: _Entry) -> int:
    """Set a file's time, mode and owner, and return its ctime."""
    path = staging / os.fsdecode(entry.path)
    os.utime(path, ns=(entry.mtime_ns, entry.mtime_ns), follow_symlinks=False)
    if not stat.S_ISLNK(entry.mode):
        path.chmod(entry.mode & 0o777)
    if entry.owner[0] != os.geteuid():
        os.chown(path, *entry.owner, follow_symlinks=False)
    return path.lstat().st_ctime_ns
