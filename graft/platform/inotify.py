"""inotify, with which Linux reports what any process does to the watched files. See inotify(7)."""

from __future__ import annotations

import ctypes
import errno
import os
import struct
from collections.abc import Iterator
from typing import Final, NamedTuple

from graft.platform import LINUX

CLOSE_WRITE: Final = 0x8
CLOSE_NOWRITE: Final = 0x10
OPEN: Final = 0x20
MOVED_FROM: Final = 0x40
MOVED_TO: Final = 0x80
CREATE: Final = 0x100
DELETE: Final = 0x200
OVERFLOW: Final = 0x4000
IS_DIRECTORY: Final = 0x4000_0000

_HEADER: Final = struct.Struct("iIII")
_BUFFER_BYTES: Final = 1 << 16


class Event(NamedTuple):
    """An event in a watched directory. `name` is empty if it concerns the watched file or directory itself."""

    watch: int
    mask: int
    name: str


class Inotify:
    """An instance of inotify, which never blocks. Construction raises OSError."""

    def __init__(self) -> None:
        if not LINUX:
            raise OSError(errno.ENOSYS, os.strerror(errno.ENOSYS))
        self._libc = ctypes.CDLL(None, use_errno=True)
        self._descriptor = _check(self._libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC))

    def watch(self, path: str, mask: int) -> int:
        """Watch a file or a directory's entries, and return the number of the watch. Raises OSError."""
        return _check(self._libc.inotify_add_watch(self._descriptor, os.fsencode(path), mask))

    def read(self) -> Iterator[Event]:
        """Yield the queued events."""
        while True:
            try:
                data = os.read(self._descriptor, _BUFFER_BYTES)
            except BlockingIOError:
                return
            offset = 0
            while offset < len(data):
                watch, mask, _cookie, length = _HEADER.unpack_from(data, offset)
                offset += _HEADER.size + length
                yield Event(watch, mask, os.fsdecode(data[offset - length : offset].rstrip(b"\0")))

    def close(self) -> None:
        os.close(self._descriptor)


def _check(result: int) -> int:
    if result < 0:
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code))
    return result
