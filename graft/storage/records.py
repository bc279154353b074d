"""The on-disk encoding of state records and the head record.

A stored value is a 4-byte big-endian CRC-32 followed by the payload. The checksum covers the table name and key too, so
misplaced values are detected. It catches all burst errors of up to 32 bits, but not tampering. xxh3 would be faster for
large values, but zlib is in the standard library and takes 0.1 µs for a small record.
"""

from __future__ import annotations

from struct import Struct, error
from zlib import crc32

import msgspec

from graft.errors import StoreCorrupt
from graft.interfaces import TABLES, LogBounds

HEAD = "head"  # b"head" -> Head, b"switch" -> the last switch to a snapshot
ALL_TABLES: tuple[str, ...] = (HEAD, *TABLES)

ODD = ".odd"
ODD_TABLES: tuple[str, ...] = tuple(table + ODD for table in TABLES)
"""The tables for odd generations, created when the first snapshot arrives."""

HEAD_KEY = b"head"
SWITCH_KEY = b"switch"
CHECKSUM_BYTES = 4

_seeds = {table: crc32(table.encode() + b"\0") for table in ALL_TABLES}
_U32 = Struct(">I")
_HEAD = Struct(">QQQQ")
pack_checksum = _U32.pack


def database_name(table: str, generation: int) -> str:
    """Return the database that holds `table` in `generation`, which each snapshot installation increments."""
    return table + ODD if generation & 1 else table


def checksum_seed(table: str) -> int:
    """Return the initial CRC value for records in `table`. Raises KeyError for an unknown table."""
    return _seeds[table]


def add_checksum(table: str, key: bytes, payload: bytes) -> bytes:
    """Return `payload` prefixed with its checksum."""
    return pack_checksum(crc32(key + payload, _seeds[table])) + payload


def verify_checksum(table: str, key: bytes, stored: bytes) -> bytes:
    """Verify a stored value and return its payload. Raises StoreCorrupt."""
    payload = stored[CHECKSUM_BYTES:]
    if pack_checksum(crc32(key + payload, _seeds[table])) != stored[:CHECKSUM_BYTES]:
        raise corrupt_record_error(table, key)
    return payload


def corrupt_record_error(table: str, key: bytes, detail: str = "its checksum is wrong") -> StoreCorrupt:
    return _corruption_error(describe(table, key), detail)


def describe(table: str, key: bytes) -> str:
    """Name a record for messages, as in `record 01ab… of table steps`."""
    return f"record {key.hex() or '(empty key)'} of table {table}"


def corrupt_entry_error(index: int, detail: str = "its checksum is wrong") -> StoreCorrupt:
    return _corruption_error(entry_name(index), detail)


def entry_name(index: int) -> str:
    return f"log entry {index}"


def _corruption_error(name: str, detail: str) -> StoreCorrupt:
    return StoreCorrupt(
        f"the store is damaged: {name}: {detail}",
        hint="nothing was changed; restore the data directory from a copy, or start over in a new one",
    )


class Head(msgspec.Struct, frozen=True):
    """The record that every state transaction rewrites.

    It holds the applied index, LMDB's transaction number, the current generation, and the last synced log frame. LMDB's
    meta pages have no checksum, so a bit flip can make an old root look current; the head under that root then names a
    different transaction, and opening fails.
    """

    applied: int
    transaction: int
    generation: int = 0
    frame: int = 0

    def pack(self) -> bytes:
        return _HEAD.pack(self.applied, self.transaction, self.generation, self.frame)

    @staticmethod
    def unpack(payload: bytes) -> Head:
        try:
            return Head(*_HEAD.unpack(payload))
        except error as problem:
            raise corrupt_record_error(HEAD, HEAD_KEY, "it has the wrong length") from problem


EMPTY = LogBounds(first=1, last=0, applied=0)
