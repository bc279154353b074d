"""File system helpers for both ends of a job."""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import BinaryIO, Final

import msgspec

from graft.plan.spilled import MARK, load
from graft.platform.files import check_regular
from graft.platform.privileges import missing_capabilities
from graft.storage.blobs import BLOB_CHUNK_BYTES, BlobDirectory
from graft.storage.blobs.payloads import BlobPayloads

_DIRECTORY_FLAGS: Final = getattr(os, "O_PATH", os.O_RDONLY) | os.O_DIRECTORY | os.O_NOFOLLOW


def is_within(path: str, roots: Iterable[str]) -> bool:
    return any(f"{path}/".startswith(f"{root.rstrip('/')}/") for root in roots)


def directory_identity(*paths: Path | bytes) -> tuple[int, ...]:
    """Return a value that is equal for the same user on machines that share these directories. Raises OSError."""
    return os.geteuid(), *(os.stat(path).st_ino for path in paths)


def walk(top: str, accepts: Callable[[os.DirEntry[str]], bool]) -> Iterator[tuple[str, os.stat_result]]:
    """Yield the accepted paths below `top`, parents first, without following links. Raises OSError."""
    directories = [top]
    for directory in directories:
        with suppress(FileNotFoundError), os.scandir(directory) as entries:
            for entry in entries:
                if entry.name != "__pycache__" and accepts(entry):
                    with suppress(FileNotFoundError):  # a concurrent step removed it
                        yield entry.path, entry.stat(follow_symlinks=False)
                    if entry.is_dir(follow_symlinks=False):
                        directories.append(entry.path)


@contextmanager
def open_directory(path: str, *, create: bool = False) -> Iterator[int]:
    """Open a resolved path. Links are refused, since a step could use one to redirect Graft. Raises OSError."""
    descriptor = os.open("/", _DIRECTORY_FLAGS)
    try:
        for name in filter(None, path.split("/")):
            if create and not os.access(name, os.F_OK, dir_fd=descriptor):
                with suppress(FileExistsError):
                    os.mkdir(name, dir_fd=descriptor)
                    inherit_owner(name, descriptor)
            parent, descriptor = descriptor, os.open(name, _DIRECTORY_FLAGS, dir_fd=descriptor)
            os.close(parent)
        yield descriptor
    finally:
        os.close(descriptor)


def inherit_owner(name: str, directory: int) -> None:
    """Give a path that a privileged member created to the owner of its directory, who runs the local steps."""
    if (owner := os.fstat(directory)).st_uid not in (0, os.geteuid()) and "CHOWN" not in missing_capabilities():
        os.chown(name, owner.st_uid, owner.st_gid, dir_fd=directory, follow_symlinks=False)


@contextmanager
def open_file(path: str, *, append: bool = False) -> Iterator[BinaryIO]:
    """Open a regular file at a resolved path, as `open_directory` does."""
    flags = os.O_NOFOLLOW | os.O_NONBLOCK | (os.O_WRONLY | os.O_APPEND | os.O_CREAT if append else os.O_RDONLY)
    with open_directory(os.path.dirname(path), create=append) as directory:
        descriptor = os.open(os.path.basename(path), flags, 0o600, dir_fd=directory)
    with open(descriptor, "ab" if append else "rb") as file:
        check_regular(Path(path), os.fstat(descriptor))
        yield file


def chunks_of(file: BinaryIO) -> Iterator[bytes]:
    return iter(lambda: file.read(BLOB_CHUNK_BYTES), b"")


def relocate(data: bytes, moves: Mapping[bytes, bytes], blobs: BlobDirectory | None = None) -> bytes:
    """Replace path prefixes in the strings of JSON. Spilled values in `blobs` are inlined if that changes them."""
    if moves and blobs is not None and MARK in data:
        loaded = load(data, BlobPayloads(blobs).read)
        return data if (moved := relocate(loaded, moves)) == loaded else moved
    replacements = {text: _escape(new) for old, new in moves.items() if (text := _escape(old)) in data}
    if not replacements:
        return data
    prefixes = b"|".join(map(re.escape, sorted(replacements, key=len, reverse=True)))
    pattern = rb"(?:(?<![\w.])|(?<=\\[nt]))(?:%b)(?![\w.\x80-\xff-])" % prefixes
    return re.sub(pattern, lambda match: replacements[match[0]], data)


def _escape(path: bytes) -> bytes:
    return msgspec.json.encode(path.decode(errors="replace"))[1:-1]
