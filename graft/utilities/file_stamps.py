"""Values that change when a file does, unless it is written twice within one tick of the file system's clock."""

import os
import stat

FileStamp = tuple[int, int, int, int]
WriteStamp = tuple[int, int, int]


def file_stamp(status: os.stat_result) -> FileStamp:
    """Return a stamp that changes with a write or a replacement, but also with `chmod`, a rename or a new hard link."""
    return status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns


def write_stamp(status: os.stat_result) -> WriteStamp:
    """Return `file_stamp` without the change time. It ignores `chmod` and links, but can miss a backdated write."""
    return file_stamp(status)[:3]


def regular_file_stamp(status: os.stat_result) -> tuple[int, ...]:
    """Return `file_stamp`, which has the change time last, or an empty tuple unless the file is regular."""
    return file_stamp(status) if stat.S_ISREG(status.st_mode) else ()
