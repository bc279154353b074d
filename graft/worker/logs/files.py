"""Safe access to log files. A step can replace its log with a pipe, or with a link to one of the member's files."""

from __future__ import annotations

import errno
import os
import stat
from pathlib import Path
from typing import BinaryIO


def open_regular(path: Path | str, flags: int) -> int:
    """Open a regular file. Anything else counts as missing."""
    try:
        fd = os.open(path, flags | os.O_NOFOLLOW | os.O_NONBLOCK, 0o644)
    except OSError as error:
        if error.errno not in (errno.ELOOP, errno.ENXIO):
            raise
    else:
        if stat.S_ISREG(os.fstat(fd).st_mode):
            return fd
        os.close(fd)
    raise FileNotFoundError(errno.ENOENT, "not a regular file", str(path))


def open_log(path: Path | str, key: bytes) -> BinaryIO:
    """Open a log's text for reading. `key` is empty if logs are not encrypted."""
    file = open(path, "rb", opener=open_regular)  # noqa: SIM115 - the caller closes it
    if not key:
        return file
    from graft.worker.logs.encryption import decrypt_log

    return decrypt_log(key, file)


def text_size(path: Path | str, status: os.stat_result, key: bytes) -> int:
    """Return the size of a log's text, given the file's status."""
    if not key:
        return status.st_size
    with open_log(path, key) as file:
        return file.seek(0, os.SEEK_END)
