"""Detection of local and network file systems."""

from __future__ import annotations

import ctypes
import os
from pathlib import Path
from typing import Final

from graft.platform import LINUX

TRACKING: Final = frozenset(
    {
        0xEF53,  # ext2, ext3, ext4
        0x58465342,  # xfs
        0x9123683E,  # btrfs
        0xF2F52010,  # f2fs
    }
)
"""The file systems whose `page_mkwrite` updates a file's times, and that write-protect a page when they write it back.

tmpfs writes nothing back, and may be the upper layer of an overlay. NFS takes its times from the server, and late.
"""

LOCAL: Final[frozenset[int | str]] = frozenset(
    {
        *TRACKING,
        0x2FC12FC1,  # zfs
        0x794C7630,  # overlayfs
        0x01021994,  # tmpfs
        0x858458F6,  # ramfs
        0x73717368,  # squashfs
        0xE0F5E1E2,  # erofs
        0x9660,  # iso9660
        0x4D44,  # vfat
        0x9FA0,  # proc
        *("apfs", "hfs", "msdos", "exfat"),
    }
)
"""The `statfs` types of local file systems (see `linux/magic.h`), and their names on macOS."""

NETWORK: Final[dict[int | str | None, str]] = {
    0x6969: "NFS",
    0x517B: "SMB",
    0xFF534D42: "SMB",
    0xFE534D42: "SMB",
    0x00C36400: "CephFS",
    0x5346414F: "AFS",
    0x6B414653: "AFS",
    0x01021997: "9P",
    0x0BD00BD0: "Lustre",
    0x47504653: "GPFS",
    "nfs": "NFS",
    "smbfs": "SMB",
    "afpfs": "AFP",
    "webdav": "WebDAV",
}


def file_system_type(path: str | os.PathLike[str]) -> int | str | None:
    """Return the type of the file system that holds `path`, or None if it is unknown. May block."""
    if not LINUX:
        import psutil

        types = {mount.mountpoint: str(mount.fstype) for mount in psutil.disk_partitions(all=True)}
        real = Path(os.path.realpath(path))
        return next((types[str(parent)] for parent in (real, *real.parents) if str(parent) in types), None)
    status = ctypes.create_string_buffer(512)  # `struct statfs`; its first field is the type
    if ctypes.CDLL(None).statfs(os.fsencode(path), status) != 0:
        return None
    return ctypes.c_ulong.from_buffer(status).value & 0xFFFFFFFF


def is_local(directory: str) -> bool:
    """Return whether a directory is local. An inaccessible one counts as local, because using it fails fast."""
    kind = file_system_type(directory)
    return kind is None or kind in LOCAL


def tracks_mapped_writes(path: str | os.PathLike[str]) -> bool:
    """Return whether the first write through a memory mapping after a write-back changes a file's times. May block."""
    return LINUX and file_system_type(path) in TRACKING


def network_storage_warning(directory: str | os.PathLike[str]) -> str:
    """Return a warning if a data directory is on a network file system, otherwise an empty string."""
    kind = file_system_type(directory)
    if kind not in NETWORK:
        return ""
    return (
        f"the data directory {directory} is on a network file system ({NETWORK[kind]}), where the store can be "
        "corrupted; use a local disk (--data, GRAFT_DATA or storage.directory)"
    )
