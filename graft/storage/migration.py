"""Automatic migration of data directories that an older release wrote.

Readers migrate too, so that any command can be the first one after an upgrade. Two locks are involved. Migrating
processes queue on a lock of `store/`, which older releases never take. The process at the front then needs the
directory's own lock; if that is held while the format is still old, its owner is an older release.
"""

from __future__ import annotations

import fcntl
import os
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, closing
from pathlib import Path
from struct import Struct
from zlib import crc32

import lmdb

from graft.errors import StorageError, StoreHeld, StoreReadOnly
from graft.interfaces import LogBounds, LogEntry, Switch, WriteBatch
from graft.platform.disks import sync_file
from graft.platform.files import sync_directory
from graft.storage.directory import (
    ENCRYPTED_FORMAT,
    FORMAT,
    Layout,
    match_owner,
    open_layout,
    read_format,
    run_migrations,
)
from graft.storage.failures import corruption_error, translate
from graft.storage.files import DiskFiles
from graft.storage.lock import lock_anonymously
from graft.storage.meta_pages import Tree
from graft.storage.records import (
    ALL_TABLES,
    CHECKSUM_BYTES,
    HEAD,
    HEAD_KEY,
    Head,
    add_checksum,
    corrupt_entry_error,
    pack_checksum,
    verify_checksum,
)
from graft.storage.segment_log import SUFFIX, SegmentLog, Watermark
from graft.storage.walk import Walk

LOG = "log"  # index (u64) -> checksum, term (u64), data
HARD_STATE_KEY = b"hard"
FRAME_BYTES = 4 << 20
HEADROOM_BYTES = 256 << 20  # address space for the pages that step 2 writes

_HEAD = Struct(">QQQQQQ")  # first, last, applied, purged term, transaction, generation (omitted if 0)
_U64 = Struct(">Q")
_LOG_SEED = crc32(LOG.encode() + b"\0")


def move_log_to_segments(layout: Layout) -> None:
    """Convert a locked directory to format 2. Raises StorageError, OSError and lmdb.Error.

    Format 1 stored the Raft log and hard state in LMDB. The state tables are identical in both formats,
    so only the log moves:

    1. Copy the log to segment files and sync them. Format 1 ignores these files, and another attempt replaces them.
    2. In one LMDB transaction, drop the log table and rewrite the head record. This is the commit point.

    A migration that finds no log table was interrupted after step 2, and has nothing left to do.
    """
    with open(layout.data, "rb") as file:

        def read(offset: int, size: int) -> bytes:
            return os.pread(file.fileno(), size, offset)

        if not Walk(read).run_top():  # already a valid format 2 file
            sync_file(file.fileno())
            return
        if damages := _Format1Walk(read).run():  # LMDB may crash on a damaged page
            raise corruption_error(layout.root, str(damages[0]))
    map_bytes = layout.data.stat().st_size + HEADROOM_BYTES
    with (
        lmdb.Environment(os.fsencode(layout.store), map_size=map_bytes, max_dbs=2, mode=0o600) as environment,
        environment.begin(write=True) as transaction,
    ):
        head_table, log_table = (environment.open_db(name.encode(), txn=transaction) for name in (HEAD, LOG))
        records = {key: verify_checksum(HEAD, key, stored) for key, stored in transaction.cursor(head_table)}
        bounds, old_head = _unpack_head(records[HEAD_KEY])
        cursor = transaction.cursor(log_table)
        _remove_segments(layout)
        try:
            frame = _copy_log(layout, cursor, bounds, records.get(HARD_STATE_KEY), old_head.generation)
        except BaseException:
            _remove_segments(layout)  # the older release may need the disk space
            raise
        transaction.drop(log_table, delete=True)
        transaction.delete(HARD_STATE_KEY, db=head_table)
        head = Head(bounds.applied, transaction.id(), old_head.generation, frame)
        transaction.put(HEAD_KEY, add_checksum(HEAD, HEAD_KEY, head.pack()), db=head_table)


def _unpack_head(payload: bytes) -> tuple[LogBounds, Head]:
    first, last, applied, purged_term, transaction, generation = _HEAD.unpack_from(payload.ljust(_HEAD.size, b"\0"))
    return LogBounds(first, last, applied, purged_term), Head(applied, transaction, generation)


def _remove_segments(layout: Layout) -> None:
    for segment in layout.store.glob(f"*{SUFFIX}"):
        segment.unlink()
    sync_directory(layout.store)


def _copy_log(
    layout: Layout, cursor: lmdb.Cursor[bytes], bounds: LogBounds, hard_state: bytes | None, generation: int
) -> int:
    """Write the log as segments, and return the number of the last frame."""
    for index in range(bounds.applied, bounds.first - 1, -1):
        if _read_entry(cursor, index) is None:  # the state covers it, so it can be purged; term 0 means unknown
            bounds = LogBounds(index + 1, bounds.last, bounds.applied, 0)
            break
    with closing(SegmentLog(DiskFiles(layout.store), layout.root, Watermark())) as log:
        start = WriteBatch(hard_state=hard_state, switch=Switch(bounds.first - 1, bounds.purged_term))
        log.write(start, bounds, generation, lambda: None)
        for entries in _batches(cursor, bounds):
            log.write(WriteBatch(entries=entries), bounds, generation, lambda: None)
    for file in layout.store.iterdir():
        match_owner(layout, file)
    return log.number


def _batches(cursor: lmdb.Cursor[bytes], bounds: LogBounds) -> Iterator[list[LogEntry]]:
    batch: list[LogEntry] = []
    size = 0
    for index in range(bounds.first, bounds.last + 1):
        entry = _read_entry(cursor, index)
        if entry is None:
            raise corrupt_entry_error(index, "it cannot be read")
        batch.append(entry)
        size += len(entry.data)
        if size >= FRAME_BYTES or index == bounds.last:
            yield batch
            batch, size = [], 0


def _read_entry(cursor: lmdb.Cursor[bytes], index: int) -> LogEntry | None:
    """Return the entry, or None if it is missing or damaged."""
    key = _U64.pack(index)
    stored = cursor.get(key) or b""
    payload = stored[CHECKSUM_BYTES:]
    if pack_checksum(crc32(key + payload, _LOG_SEED)) != stored[:CHECKSUM_BYTES]:
        return None
    return LogEntry(index, _U64.unpack_from(payload)[0], payload[_U64.size :])


class _Format1Walk(Walk):
    """The integrity check for format 1. Log checksums are verified while the entries are copied."""

    required_tables = (LOG, *ALL_TABLES)

    def _walk_table(self, table: str, tree: Tree, transaction: int) -> None:
        if table == LOG:
            self.records += sum(1 for _ in self._nodes(f"table {LOG}", tree, bytes))
        else:
            super()._walk_table(table, tree, transaction)

    def _check_head(self, payload: bytes | None, transaction: int) -> None:
        super()._check_head(payload and _unpack_head(payload)[1].pack(), transaction)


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
