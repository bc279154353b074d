"""Automatic migration of data directories that an older release wrote.

Readers migrate too, so that any command can be the first one after an upgrade. Two locks are involved. Migrating
processes queue on a lock of `store/`, which older releases never take. The process at the front then needs the
directory's own lock; if that is held while the format is still old, its owner is an older release.
"""

from __future__ import annotations

import fcntl
import os
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from pathlib import Path

import lmdb

from graft.errors import StorageError, StoreHeld, StoreReadOnly
from graft.storage.directory import ENCRYPTED_FORMAT, FORMAT, Layout, open_layout, read_format, run_migrations
from graft.storage.failures import translate
from graft.storage.format_1 import move_log_to_segments
from graft.storage.lock import lock_anonymously

MIGRATIONS: Mapping[int, Callable[[Layout], None]] = {1: move_log_to_segments}
"""The step from each format to the next. A crash may precede the new format number, so steps must be idempotent."""


def open_migrated(root: Path) -> Layout:
    """Return the layout of an existing data directory, migrating it first if necessary."""
    layout = open_layout(root)
    migrate(layout)
    return layout


def migrate(layout: Layout) -> None:
    """Convert the directory to the current format. The caller must not hold its lock. Raises StorageError."""
    if read_format(layout) in (None, FORMAT, ENCRYPTED_FORMAT) or not layout.store.exists():
        return
    try:
        with ExitStack() as stack:
            queue = os.open(layout.store, os.O_RDONLY | os.O_CLOEXEC)
            stack.callback(os.close, queue)
            fcntl.flock(queue, fcntl.LOCK_EX)
            if read_format(layout) != FORMAT:
                stack.enter_context(lock_anonymously(layout.lock))
                run_migrations(layout, MIGRATIONS)
    except StoreHeld as error:
        # Not StoreHeld, or the command line would submit its work to that process.
        raise StorageError(
            f"{error.message}, an older release of Graft",
            hint="stop that process or let it finish; the next command then migrates the directory",
        ) from None
    except (lmdb.Error, OSError) as error:
        failure = translate(error, layout.root)
        if isinstance(failure, StoreReadOnly):
            hint = "its storage format needs a one-time migration: make it writable, or use a copy with --data"
            failure = StoreReadOnly(failure.message, hint=hint)
        raise failure from error
