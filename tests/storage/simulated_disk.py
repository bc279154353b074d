"""An in-memory disk for the log that can lose unsynced data, fill up, or crash at any call.

Implements `graft.storage.files.Files`.
"""

from __future__ import annotations

import errno
import os
from random import Random

SECTOR = 512


class Stopped(Exception):
    """A simulated process crash."""


class _Inode:
    def __init__(self) -> None:
        self.content = bytearray()  # page cache contents
        self.synced = b""


class SimulatedFiles:
    """A directory that crashes after `calls_left` calls and has `room` free bytes. None means no limit."""

    def __init__(self, rng: Random) -> None:
        self.rng = rng
        self.calls_left: int | None = None
        self.room: int | None = None
        self._files: dict[str, _Inode] = {}
        self._synced: dict[str, _Inode] = {}

    def call(self) -> None:
        if self.calls_left is not None:
            self.calls_left -= 1
            if self.calls_left < 0:
                raise Stopped

    def cut_power(self) -> None:
        """Keep a random subset of the unsynced directory changes and sectors."""
        files = dict(self._synced)
        for name in sorted(self._files.keys() ^ self._synced.keys()):
            if self.rng.random() < 0.5:
                files.pop(name, None)
                if name in self._files:
                    files[name] = self._files[name]
        for inode in files.values():
            inode.content = self._torn(inode)
            inode.synced = bytes(inode.content)
        self._files, self._synced = files, dict(files)

    def _torn(self, inode: _Inode) -> bytearray:
        size = self.rng.choice((len(inode.synced), len(inode.content)))
        image = bytearray(inode.synced[:size].ljust(size, b"\0"))
        share = self.rng.choice((0, 0.5, 0.9, 1))
        for at in range(0, min(size, len(inode.content)), SECTOR):
            if self.rng.random() < share:
                chunk = inode.content[at : min(at + SECTOR, size)]
                image[at : at + len(chunk)] = chunk
        return image

    # `graft.storage.files.Files` interface

    def names(self) -> list[str]:
        return list(self._files)

    def open(self, name: str, *, new: bool = False) -> SimulatedFile:
        self.call()
        if new:
            if name in self._files:
                raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST), name)
            if self.room is not None and self.rng.random() < 0.3:  # the directory needs another block
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
            self._files[name] = _Inode()
        return SimulatedFile(self, self._files[name])

    def remove(self, name: str) -> None:
        self.call()
        inode = self._files.pop(name)
        if self.room is not None:
            self.room += len(inode.content)

    def sync(self) -> None:
        self.call()
        self._synced = dict(self._files)


class SimulatedFile:
    """An in-memory `graft.storage.files.File`."""

    def __init__(self, disk: SimulatedFiles, inode: _Inode) -> None:
        self._disk, self._inode = disk, inode

    def read(self) -> bytes:
        return bytes(self._inode.content)

    def read_at(self, offset: int, size: int) -> bytes:
        return bytes(self._inode.content[offset : offset + size])

    def write_at(self, offset: int, data: bytes) -> None:
        self._disk.call()
        content, free_space = self._inode.content, self._disk.room
        growth = max(0, offset + len(data) - len(content))
        fits = growth if free_space is None else min(growth, free_space)
        written = data[: len(data) - growth + fits]
        content.extend(bytes(fits))
        content[offset : offset + len(written)] = written
        if free_space is not None:
            self._disk.room = free_space - fits
        if fits < growth:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    def truncate(self, size: int) -> None:
        self._disk.call()
        if self._disk.room is not None:
            self._disk.room += max(0, len(self._inode.content) - size)
        del self._inode.content[size:]

    def sync(self) -> None:
        self._disk.call()
        self._inode.synced = bytes(self._inode.content)

    def close(self) -> None:
        pass
