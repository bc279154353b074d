"""Writing a backup file from a cluster or from an idle data directory."""

from __future__ import annotations

import fcntl
import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO

from graft.errors import Unreachable, UsageError
from graft.platform.disks import sync_file
from graft.platform.files import sync_directory
from graft.utilities.safe_text import plain_text

if TYPE_CHECKING:
    from graft.client import Client

MAX_ATTEMPTS = 3


async def download_backup(client: Client, target: BinaryIO, notify: Callable[[str], None], *, with_files: bool) -> int:
    """Download a backup and return its size. If the member fails midway, start over with another."""
    tries = MAX_ATTEMPTS
    while True:
        try:
            return await client.backup(target, with_files=with_files)
        except Unreachable as error:
            tries -= 1
            if not tries or not target.tell():  # no member responded at all
                raise
            notify(plain_text(f"{error.message}: trying another member"))
            target.seek(0)
            target.truncate()


def back_up_offline(data: Path, path: Path, *, with_files: bool) -> int:
    """Back up a directory that is not in use."""
    from graft.service.maintenance.backup import back_up_directory

    with open_backup_file(path) as target:
        back_up_directory(data, target, with_files=with_files)
        return target.tell()


@contextmanager
def open_backup_file(path: Path) -> Iterator[BinaryIO]:
    """Open a temporary file that is synced and renamed to `path` on success."""
    unfinished = path.with_name(path.name + ".new")
    with open(lock_temporary_file(unfinished), "wb") as target:
        try:
            yield target
            target.flush()
            sync_file(target.fileno())
            os.replace(unfinished, path)  # before releasing the lock
            sync_directory(path.parent)
        except BaseException:
            with suppress(OSError):
                unfinished.unlink()
            raise


def lock_temporary_file(unfinished: Path) -> int:
    """Open, lock and truncate the temporary file. It is private to the user because run data may be sensitive.

    Raises UsageError if another backup holds the lock.
    """
    descriptor = os.open(unfinished, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        if not os.path.samestat(os.fstat(descriptor), os.stat(unfinished)):
            raise BlockingIOError  # a concurrent backup has just renamed this file
        os.ftruncate(descriptor, 0)
    except BlockingIOError, FileNotFoundError:
        os.close(descriptor)
        raise UsageError(f"another backup is writing {unfinished}", hint="wait for it, or name another file") from None
    except BaseException:
        os.close(descriptor)
        raise
    return descriptor
