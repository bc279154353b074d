"""Read-only access to a data directory that another process may be writing.

LMDB readers see the last commit and never block the writer. The writer periodically clears the slots of dead readers.
The log is read as of the last call to `bounds`.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager
from pathlib import Path

import lmdb
from attrs import define, field

from graft.interfaces import Dump, LogBounds, LogEntry, Usage
from graft.storage.directory import Layout
from graft.storage.encryption import store_cipher
from graft.storage.environment import open_environment, open_odd_tables
from graft.storage.failures import translate
from graft.storage.files import DiskFiles
from graft.storage.lock import LockOwner, is_owned, read_lock_owner
from graft.storage.migration import open_migrated
from graft.storage.reads import TableReader
from graft.storage.records import ODD_TABLES
from graft.storage.segment_log import SegmentLog, Watermark


def open_reader(path: Path | str) -> DiskReader:
    """Open a data directory read-only. The caller must close the result.

    A process cannot open a directory twice, so the owner reads through its own store. Raises StorageError if the
    directory is already open or has no Graft data, StoreFormatUnknown, KeyUnavailable, or StoreCorrupt.
    """
    layout = open_migrated(Path(path))
    cipher = store_cipher(layout)
    environment, reads, head = open_environment(layout)
    reads.cipher = cipher
    return DiskReader(layout, environment, reads, head.generation, read_lock_owner(layout.lock))


def read_log(layout: Layout, watermark: Watermark) -> SegmentLog:
    """Load the log, retrying if the owner purges a segment meanwhile. Raises StorageError if the store is gone."""
    while True:
        try:
            return SegmentLog(DiskFiles(layout.store, readonly=True), layout.root, watermark, readonly=True)
        except FileNotFoundError as error:
            if not layout.store.exists():
                raise translate(error, layout.root) from error


@define(eq=False, slots=False)
class DiskReader:
    """The read side of `graft.interfaces.Store`. `owner` is the last lock owner, which may have exited."""

    _layout: Layout
    _environment: lmdb.Environment
    _reads: TableReader
    _generation: int
    owner: LockOwner | None
    _log: SegmentLog | None = field(default=None, init=False)

    def is_held(self) -> bool:
        """Return whether `owner` still holds the directory."""
        return is_owned(self._layout.lock, self.owner)

    def _read_consistently[T](self, read: Callable[[], T]) -> T:
        """Call `read`, retrying if the owner installs a snapshot in the meantime."""
        while True:
            self._refresh_generation()
            before = self._generation
            result = read()
            self._refresh_generation()
            if self._generation == before:
                return result

    def _refresh_generation(self) -> None:
        generation = self._reads.newest_head().generation
        if generation != self._generation:
            if not self._reads.has(ODD_TABLES[0]):
                self._reads.add(open_odd_tables(self._environment))
            self._reads.set_generation(generation)
            self._generation = generation

    def bounds(self) -> LogBounds:
        """Reload the log and return its bounds. The state is read second, so it may be newer than the log."""
        log = self._reload_log()
        applied = self.applied()
        return LogBounds(log.first, max(log.last, applied), applied, log.purged_term)

    def applied(self) -> int:
        """Return the state's current applied index."""
        return self._reads.newest_head().applied

    def _reload_log(self) -> SegmentLog:
        before, self._log = self._log, read_log(self._layout, Watermark())
        if before is not None:
            before.close()
        return self._log

    def hard_state(self) -> bytes | None:
        return (self._log or self._reload_log()).hard_state

    def entries(self, first: int, last: int, max_bytes: int = 1 << 20) -> list[LogEntry]:
        log = self._log or self._reload_log()
        if log.last < last:  # the state that `bounds` saw was newer
            log = self._reload_log()
        entries, cipher = log.entries(first, last, max_bytes), self._reads.cipher
        return entries if cipher is None else cipher.decrypt_entries(entries)

    def get(self, table: str, key: bytes) -> bytes | None:
        return self._read_consistently(lambda: self._reads.get(table, key))

    def scan(
        self,
        table: str,
        start: bytes = b"",
        stop: bytes | None = None,
        *,
        reverse: bool = False,
        limit: int | None = None,
    ) -> list[tuple[bytes, bytes]]:
        return self._read_consistently(lambda: self._reads.scan(table, start, stop, reverse, limit))

    def dump(self) -> AbstractContextManager[Dump]:
        """Return a consistent dump of the state. The owner must not install a snapshot while it is open."""
        self._refresh_generation()
        return self._reads.dump()

    def usage(self) -> Usage:
        """Return the space in use. The quota is reported as 0, because only the writer knows it."""
        return Usage(sum(self._reads.all_pages().values()) * self._reads.page_bytes, 0)

    def close(self) -> None:
        self._reads.is_closed = True
        self._environment.close()
        if self._log is not None:
            self._log.close()
