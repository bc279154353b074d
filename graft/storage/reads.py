"""Checksummed reads from an LMDB environment.

Each read transaction lasts for one call, because a long one would pin pages and grow the file. A lookup miss may be
caused by a corrupt key or separator, so the neighbouring records are checked for checksum and order.

Reads see one generation of the state (`store.py`). `set_generation` runs between a snapshot switch and the next
commit, so a transaction that starts while `_tables` is unchanged sees that generation intact.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING
from zlib import crc32

import lmdb

from graft.errors import GraftError, StorageError
from graft.interfaces import TABLES, Dump
from graft.storage.failures import translate
from graft.storage.records import (
    CHECKSUM_BYTES,
    HEAD,
    HEAD_KEY,
    SWITCH_KEY,
    Head,
    checksum_seed,
    corrupt_record_error,
    database_name,
    pack_checksum,
    verify_checksum,
)

if TYPE_CHECKING:
    from graft.storage.encryption import StoreCipher

    Transaction = lmdb.Transaction[bytes]


class TableReader:
    """Thread-safe read access to the state tables. `directory` is used in error messages."""

    def __init__(self, environment: lmdb.Environment, tables: Mapping[str, lmdb._Database], directory: Path) -> None:
        self._begin = environment.begin
        self._databases = dict(tables)
        self.set_generation(0)
        self._head = tables[HEAD]
        self._directory = directory
        self.page_bytes: int = environment.stat()["psize"]
        self.is_closed = False
        self.cipher: StoreCipher | None = None

    def set_generation(self, generation: int) -> None:
        """Direct subsequent reads to the tables of `generation`."""
        self._tables = {
            table: (self._databases[database_name(table, generation)], checksum_seed(table)) for table in TABLES
        }

    def add(self, tables: Mapping[str, lmdb._Database]) -> None:
        """Register newly created databases."""
        self._databases = {**self._databases, **tables}

    def has(self, name: str) -> bool:
        return name in self._databases

    def get(self, table: str, key: bytes) -> bytes | None:
        tables = self._tables
        database, start = tables[table]
        try:
            with self._begin() as transaction:
                if tables is not self._tables:
                    return self.get(table, key)  # raced with a switch; the old tables may be partly swept
                stored = transaction.get(key, None, database)
                if stored is None:
                    self._check_absent(transaction, table, key, database)
                    return None
        except lmdb.Error as error:
            raise self._error(error) from error
        payload = stored[CHECKSUM_BYTES:]
        if pack_checksum(crc32(key + payload, start)) != stored[:CHECKSUM_BYTES]:
            raise corrupt_record_error(table, key)
        return payload if self.cipher is None else self.cipher.decrypt_value(table, key, payload)

    def _check_absent(self, transaction: Transaction, table: str, key: bytes, database: lmdb._Database) -> None:
        """Raise StoreCorrupt if a neighbour of the missing `key` is corrupt or out of order."""
        cursor = transaction.cursor(database)
        has_next = cursor.set_range(key)
        if has_next:
            after, stored = cursor.item()
            if after <= key:
                raise corrupt_record_error(table, key, "the table is out of order around it")
            verify_checksum(table, after, stored)
        if cursor.prev() if has_next else cursor.last():
            before, stored = cursor.item()
            if before >= key:
                raise corrupt_record_error(table, key, "the table is out of order around it")
            verify_checksum(table, before, stored)

    def scan(
        self, table: str, start: bytes, stop: bytes | None, reverse: bool, limit: int | None
    ) -> list[tuple[bytes, bytes]]:
        rows: list[tuple[bytes, bytes]] = []
        count = -1 if limit is None else limit
        if count == 0:
            return rows
        try:
            tables = self._tables
            with self._begin() as transaction:
                if tables is not self._tables:
                    return self.scan(table, start, stop, reverse, limit)
                cursor = transaction.cursor(tables[table][0])
                if not _seek(cursor, start, stop, reverse):
                    return rows
                previous: bytes | None = None
                for key, stored in cursor.iterprev() if reverse else cursor.iternext():
                    if previous is not None and (key >= previous if reverse else key <= previous):
                        raise corrupt_record_error(table, key, "the table is out of order around it")
                    previous = key
                    if (key < start) if reverse else (stop is not None and key >= stop):
                        break
                    rows.append((key, verify_checksum(table, key, stored)))
                    if len(rows) == count:
                        break
        except lmdb.Error as error:
            raise self._error(error) from error
        if self.cipher is not None:
            return [(key, self.cipher.decrypt_value(table, key, value)) for key, value in rows]
        return rows

    def head(self, transaction: Transaction) -> Head:
        """Return the head record. Raises StoreCorrupt if it is missing or corrupt."""
        stored = transaction.get(HEAD_KEY, None, self._head)
        if stored is None:
            raise corrupt_record_error(HEAD, HEAD_KEY, "it is missing")
        return Head.unpack(verify_checksum(HEAD, HEAD_KEY, stored))

    def newest_head(self) -> Head:
        try:
            with self._begin() as transaction:
                return self.head(transaction)
        except lmdb.Error as error:
            raise self._error(error) from error

    def last_switch(self) -> bytes:
        """Return the record of the last snapshot switch, which must exist."""
        try:
            with self._begin() as transaction:
                stored = transaction.get(SWITCH_KEY, None, self._head)
                if stored is None:
                    raise corrupt_record_error(HEAD, SWITCH_KEY, "it is missing")
                return verify_checksum(HEAD, SWITCH_KEY, stored)
        except lmdb.Error as error:
            raise self._error(error) from error

    @contextmanager
    def dump(self) -> Iterator[Dump]:
        try:
            with self._begin() as transaction:
                head = self.head(transaction)
                yield Dump(head.applied, self._all_rows(transaction, head.generation))
        except lmdb.Error as error:
            raise self._error(error) from error

    def _all_rows(self, transaction: Transaction, generation: int) -> Iterator[tuple[str, bytes, bytes]]:
        for table in TABLES:
            for key, stored in transaction.cursor(self._databases[database_name(table, generation)]).iternext():
                value = verify_checksum(table, key, stored)
                yield table, key, value if self.cipher is None else self.cipher.decrypt_value(table, key, value)

    def database(self, name: str) -> lmdb._Database:
        """Return the handle for HEAD or for a name from `database_name`."""
        return self._databases[name]

    def pages(self, transaction: Transaction, tables: Iterable[str]) -> dict[str, int]:
        """Return the pages in use per table. Free pages are excluded, since they are reused before the file grows."""
        pages: dict[str, int] = {}
        for table in tables:
            stat = transaction.stat(self._databases[table])
            pages[table] = stat["branch_pages"] + stat["leaf_pages"] + stat["overflow_pages"]
        return pages

    def all_pages(self) -> dict[str, int]:
        try:
            with self._begin() as transaction:
                return self.pages(transaction, self._databases)
        except lmdb.Error as error:
            raise self._error(error) from error

    def _error(self, error: lmdb.Error) -> GraftError | ValueError:
        if isinstance(error, lmdb.BadValsizeError):
            return ValueError(f"invalid key: {error}")
        if self.is_closed:
            return StorageError(f"the store in {self._directory} is closed")
        return translate(error, self._directory)


def _seek(cursor: lmdb.Cursor[bytes], start: bytes, stop: bytes | None, reverse: bool) -> bool:
    """Position the cursor at the first row of a scan. Return False if there is none."""
    if not reverse:
        return cursor.set_range(start) if start else cursor.first()
    if stop is None:
        return cursor.last()
    if not stop:
        return False
    return cursor.prev() if cursor.set_range(stop) else cursor.last()
