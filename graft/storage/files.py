"""The minimal file interface that the log needs, so that a simulated disk can replace it.

All calls block and may raise OSError.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Protocol

from graft.platform.disks import sync_data
from graft.platform.files import sync_directory


class File(Protocol):
    """An open file. Writes may be partly or wholly lost until `sync` returns."""

    def read(self) -> bytes:
        """Return the entire contents."""
        ...

    def read_at(self, offset: int, size: int) -> bytes: ...

    def write_at(self, offset: int, data: bytes) -> None: ...

    def truncate(self, size: int) -> None: ...

    def sync(self) -> None: ...

    def close(self) -> None: ...


class Files(Protocol):
    """A directory of files."""

    def names(self) -> list[str]: ...

    def open(self, name: str, *, new: bool = False) -> File: ...

    def remove(self, name: str) -> None: ...

    def sync(self) -> None:
        """Make file creations and removals durable."""
        ...


class DiskFile:
    """A `File` on the real file system."""

    def __init__(self, path: Path, flags: int) -> None:
        self._descriptor = os.open(path, flags | os.O_CLOEXEC, 0o600)

    def read(self) -> bytes:
        return self.read_at(0, os.fstat(self._descriptor).st_size)

    def read_at(self, offset: int, size: int) -> bytes:
        data = os.pread(self._descriptor, size, offset)
        while len(data) < size and (more := os.pread(self._descriptor, size - len(data), offset + len(data))):
            data += more
        return data

    def write_at(self, offset: int, data: bytes) -> None:
        written = os.pwrite(self._descriptor, data, offset)
        while written < len(data):  # writes are capped at 2 GiB, and a full disk first shows as a short write
            written += os.pwrite(self._descriptor, memoryview(data)[written:], offset + written)

    def truncate(self, size: int) -> None:
        os.ftruncate(self._descriptor, size)

    def sync(self) -> None:
        sync_data(self._descriptor)

    def close(self) -> None:
        os.close(self._descriptor)


class DiskFiles:
    """A real directory that implements `Files`."""

    def __init__(self, directory: Path, *, readonly: bool = False) -> None:
        self._directory, self._flags = directory, os.O_RDONLY if readonly else os.O_RDWR

    def names(self) -> list[str]:
        return os.listdir(self._directory)

    def open(self, name: str, *, new: bool = False) -> File:
        return DiskFile(self._directory / name, self._flags | (os.O_CREAT | os.O_EXCL if new else 0))

    def remove(self, name: str) -> None:
        os.unlink(self._directory / name)

    def sync(self) -> None:
        sync_directory(self._directory)
