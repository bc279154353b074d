"""Durable writes, preallocation and copy-on-write."""

from __future__ import annotations

import errno
import os
from typing import Final

from graft.platform import LINUX

_FICLONE: Final = 0x40049409  # see ioctl_ficlone(2)
_UNSUPPORTED: Final = frozenset({errno.ENOTSUP, errno.EOPNOTSUPP, errno.EINVAL, errno.ENOTTY})


def sync_file(descriptor: int) -> None:
    """Flush a file or directory to stable storage. On macOS, `fsync` alone leaves it in the drive's cache."""
    import fcntl  # unavailable in browsers, where the simulator also runs

    if (full_sync := getattr(fcntl, "F_FULLFSYNC", None)) is not None:
        try:
            fcntl.fcntl(descriptor, full_sync)
            return
        except OSError as error:
            if error.errno not in _UNSUPPORTED:  # after an I/O error, a second flush could falsely succeed
                raise
    os.fsync(descriptor)


def sync_data(descriptor: int) -> None:
    """Flush a file's contents to stable storage, skipping its timestamps where possible."""
    if LINUX:
        os.fdatasync(descriptor)
    else:
        sync_file(descriptor)


def preallocate(descriptor: int, size: int) -> None:
    """Reserve disk space for the first `size` bytes of a small file, keeping its contents."""
    if not LINUX:
        while (end := os.fstat(descriptor).st_size) < size:
            os.pwrite(descriptor, bytes(size - end), end)
        return
    try:
        os.posix_fallocate(descriptor, 0, size)
    except OSError as error:
        if error.errno not in _UNSUPPORTED:  # as with musl on ZFS
            raise


def clone_file(source: int, target: int) -> bool:
    """Make `target` a copy-on-write clone of `source`. Return False if that is unsupported."""
    import fcntl

    try:
        return LINUX and fcntl.ioctl(target, _FICLONE, source) == 0
    except OSError:
        return False
