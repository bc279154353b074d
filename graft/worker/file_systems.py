"""Recognises directories whose file system may hang, such as a network disk whose server is gone.

The guardian starts the programs of all steps, so it must not enter such a directory or look for a program there. A
shell that belongs to the step does it instead, which costs half a millisecond. If that hangs, only this step runs out
of time. The type of a file system is looked up in a thread, because the look-up may hang as well.
"""

from __future__ import annotations

import ctypes
import os
import sys
from typing import Final

import trio

LOCAL: Final = frozenset(
    {
        0xEF53,  # ext2, ext3, ext4
        0x58465342,  # xfs
        0x9123683E,  # btrfs
        0x2FC12FC1,  # zfs
        0xF2F52010,  # f2fs
        0x794C7630,  # overlayfs
        0x01021994,  # tmpfs
        0x858458F6,  # ramfs
        0x73717368,  # squashfs
        0xE0F5E1E2,  # erofs
        0x9660,  # iso9660
        0x4D44,  # vfat
        0x9FA0,  # proc
    }
)
"""Types of file systems (`f_type` of `statfs`, see `linux/magic.h`) that depend on nothing but this machine."""

MANY: Final = 1024  # answers to remember

ENTER: Final = ("/bin/sh", "-c", 'cd -- "$0" && exec "$@"')


class FileSystems:
    """Remembers which directories are on a local disk. A directory that hangs is never remembered."""

    def __init__(self) -> None:
        self._local: dict[tuple[str, ...], bool] = {}

    async def may_hang(self, directories: tuple[str, ...]) -> bool:
        """Whether one of them is on a file system that may hang. Waits while one hangs, and can be cancelled then."""
        if directories not in self._local:
            alone = trio.CapacityLimiter(1)  # a thread that hangs takes no slot of another step
            found = await trio.to_thread.run_sync(_are_local, directories, abandon_on_cancel=True, limiter=alone)
            if len(self._local) > MANY:
                self._local.clear()
            self._local[directories] = found
        return not self._local[directories]


def _are_local(directories: tuple[str, ...]) -> bool:
    return all(map(_is_local, directories))


def _is_local(directory: str) -> bool:
    """Also true for a directory that is missing or cannot be entered: using it fails at once."""
    if not sys.platform.startswith("linux"):
        return True
    answer = ctypes.create_string_buffer(512)  # `struct statfs`; its first field is the type
    if ctypes.CDLL(None).statfs(os.fsencode(directory), answer) != 0:
        return True
    return ctypes.c_ulong.from_buffer(answer).value & 0xFFFFFFFF in LOCAL
