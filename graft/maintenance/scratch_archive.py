"""The encrypted form of an unsuccessful run's scratch directory, which `graft retry` may need.

An archive is a stream of length-prefixed entries, parents first, each followed by its content. `tarfile` was rejected
because it opens files by path, so a step could swap one for a link to the member's key. Everything here blocks.
"""

from __future__ import annotations

import os
import shutil
import stat
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO, NoReturn

import msgspec

from graft.blobs import PIECE
from graft.files import sync_directory
from graft.keys.file_keys import file_cipher
from graft.keys.streams import as_file, decrypt_stream, encrypt_stream
from graft.platform.disks import sync_file
from graft.worker.files.write_ledger import private_link, read_entry, write_entry


class _Entry(msgspec.Struct, frozen=True, array_like=True):
    path: bytes
    mode: int
    owner: tuple[int, int]
    mtime_ns: int
    size: int
    target: bytes  # of a symbolic link
    is_in_ledger: bool  # the write ledger describes this version of the file


def write_archive(scratch: str, archive: str, key: bytes) -> None:
    """Archive a directory atomically and durably, omitting sockets and pipes. Raises OSError."""
    descriptor, temporary = tempfile.mkstemp(prefix=".new-", dir=os.path.dirname(archive))
    try:
        with open(descriptor, "wb") as file:
            file.writelines(encrypt_stream(file_cipher(key), _serialize(scratch)))
            file.flush()
            sync_file(descriptor)
        os.replace(temporary, archive)
    finally:
        Path(temporary).unlink(missing_ok=True)
    sync_directory(Path(archive).parent)


def _raise(error: OSError) -> NoReturn:
    raise error


def _serialize(scratch: str) -> Iterator[bytes]:
    for directory, subdirectories, files, parent in os.fwalk(scratch, onerror=_raise):
        yield _header(scratch, directory, os.fstat(parent))
        for name in (*subdirectories, *files):
            path, status = os.path.join(directory, name), os.lstat(name, dir_fd=parent)
            if stat.S_ISLNK(status.st_mode):
                yield _header(scratch, path, status, os.readlink(name, dir_fd=parent))
                if name in subdirectories:
                    subdirectories.remove(name)
            elif stat.S_ISREG(status.st_mode):
                yield _header(scratch, path, status)
                with open(os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK, dir_fd=parent), "rb") as file:
                    yield from _read_exactly(file, status.st_size)


def _header(scratch: str, path: str, status: os.stat_result, target: str = "") -> bytes:
    written = read_entry(private_link(scratch, path))
    entry = _Entry(
        os.fsencode(os.path.relpath(path, scratch)),
        status.st_mode,
        (status.st_uid, status.st_gid),
        status.st_mtime_ns,
        status.st_size,
        os.fsencode(target),
        written is not None and written.ctime_ns == status.st_ctime_ns,
    )
    data = msgspec.msgpack.encode(entry)
    return len(data).to_bytes(4) + data


def _read_exactly(file: BinaryIO, size: int) -> Iterator[bytes]:
    while size:
        if not (chunk := file.read(min(size, PIECE))):
            raise OSError("a file was truncated while it was being read")
        size -= len(chunk)
        yield chunk


def extract_archive(archive: str, scratch: str, key: bytes) -> None:
    """Recreate a directory atomically. Raises OSError or StoreCorrupt."""
    staging = Path(tempfile.mkdtemp(prefix=".new-", dir=os.path.dirname(scratch)))
    try:
        entries = []
        with open(archive, "rb") as stored, as_file(decrypt_stream(file_cipher(key), stored)) as file:
            while length := int.from_bytes(file.read(4)):
                entries.append(entry := msgspec.msgpack.decode(file.read(length), type=_Entry))
                if entry.path != b".":
                    _create(staging / os.fsdecode(entry.path), entry, file)
        for entry in reversed(entries):  # the root comes last, so steps cannot interfere
            _restore_metadata(staging, scratch, entry)
        staging.rename(scratch)
    finally:
        shutil.rmtree(staging, ignore_errors=True)


def _create(path: Path, entry: _Entry, content: BinaryIO) -> None:
    if stat.S_ISDIR(entry.mode):
        path.mkdir()
    elif stat.S_ISLNK(entry.mode):
        os.symlink(entry.target, path)
    else:
        with open(path, "xb") as file:
            file.writelines(_read_exactly(content, entry.size))


def _restore_metadata(staging: Path, scratch: str, entry: _Entry) -> None:
    path = staging / (name := os.fsdecode(entry.path))
    os.utime(path, ns=(entry.mtime_ns, entry.mtime_ns), follow_symlinks=False)
    if not stat.S_ISLNK(entry.mode):
        path.chmod(entry.mode & 0o777)
    if entry.owner[0] != os.geteuid():
        os.chown(path, *entry.owner, follow_symlinks=False)
    link = private_link(scratch, os.path.join(scratch, name))
    if entry.is_in_ledger and (written := read_entry(link)):  # or a retry could collect a failed attempt's output
        write_entry(link, written._replace(ctime_ns=path.lstat().st_ctime_ns))
