"""Offline compaction of the state file.

LMDB reuses free pages but never shrinks its file, so a compacted copy atomically replaces it. LMDB restarts the copy's
transaction numbers. They are patched to continue from the original's, because the head record, the directory lock and
LMDB's shared reader table all refer to the last one.
"""

from __future__ import annotations

import os
import shutil
from pathlib import Path
from typing import Final

import lmdb
from attrs import frozen

from graft.platform.disks import sync_file
from graft.platform.files import sync_directory
from graft.storage.check import walk_file
from graft.storage.directory import Layout
from graft.storage.environment import open_environment
from graft.storage.failures import translate
from graft.storage.lock import DirectoryLock, last_alive
from graft.storage.meta_pages import read_newest, renumber
from graft.storage.migration import open_migrated

COPY: Final = "compact.new"  # temporary directory; the next attempt removes any crash leftovers


@frozen
class Compacted:
    """The state file's disk usage before and after compaction."""

    bytes_before: int
    bytes_now: int


def compact(root: Path) -> Compacted:
    """Rewrite the state file without free pages. This needs disk space for both copies.

    Raises StoreHeld if the directory is in use, or another StorageError. On failure nothing is changed.
    """
    layout = open_migrated(root)
    copy, alive = layout.store / COPY / layout.data.name, last_alive(layout.lock)
    try:
        lock = DirectoryLock.acquire(layout.lock)
    except OSError as error:
        raise translate(error, root) from error
    closed_at = None if lock.previous is None else lock.previous.closed_at
    try:
        before = _size(layout.data)
        transaction = _write_copy(layout, copy)
        if (damage := walk_file(copy).error(root)) is not None:
            raise damage
        os.replace(copy, layout.data)
        sync_directory(layout.store)
        closed_at = transaction  # fully verified, so the next start can skip the check
        return Compacted(before, _size(layout.data))
    except (lmdb.Error, OSError) as error:
        raise translate(error, root) from error
    finally:
        shutil.rmtree(copy.parent, ignore_errors=True)
        lock.release(closed_at)
        if alive is not None:  # the mtime records when unfinished runs were interrupted
            os.utime(layout.lock, ns=(alive * 1_000_000, alive * 1_000_000))


def _size(file: Path) -> int:
    return file.stat().st_blocks * 512


def _write_copy(layout: Layout, copy: Path) -> int:
    """Write and sync a compacted copy, and return its last transaction number."""
    shutil.rmtree(copy.parent, ignore_errors=True)
    copy.parent.mkdir(mode=0o700)
    environment, _, head = open_environment(layout)
    try:
        environment.copy(os.fspath(copy.parent), compact=True)
    finally:
        environment.close()
    before, descriptor = layout.data.stat(), os.open(copy, os.O_RDWR | os.O_CLOEXEC)
    try:
        os.fchown(descriptor, before.st_uid, before.st_gid)
        os.fchmod(descriptor, before.st_mode & 0o777)
        _renumber_meta_pages(descriptor, head.transaction)
        sync_file(descriptor)
    finally:
        os.close(descriptor)
    return head.transaction


def _renumber_meta_pages(descriptor: int, transaction: int) -> None:
    """Point both meta pages at the copied data, numbered `transaction - 1` and `transaction`."""
    page_size = read_newest(lambda offset, size: os.pread(descriptor, size, offset)).page_size
    newest = os.pread(descriptor, page_size, page_size)  # LMDB wrote it as transaction 1
    for number in (transaction - 1, transaction):
        os.pwrite(descriptor, renumber(newest, number), (number & 1) * page_size)
