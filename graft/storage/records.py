"""How a record of the state looks on disk: its checksum, and the head.

A stored value is `checksum (4 bytes, big-endian) + payload`. The checksum is CRC-32 over the table's name, the key and
the payload, so a value that ends up under another key or in another table is noticed as well. CRC-32 finds every
damage of up to 32 neighbouring bits; it does not protect against manipulation. xxh3 would be faster
for large values, but zlib's is in the standard library and a small record costs 0.1 µs.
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
"""The rows of odd generations. They are made when the first snapshot arrives."""

HEAD_KEY = b"head"
SWITCH_KEY = b"switch"
CHECKSUM_BYTES = 4

_seeds = {table: crc32(table.encode() + b"\0") for table in ALL_TABLES}
_U32 = Struct(">I")
_U64 = Struct(">Q")
_HEAD = Struct(">QQQQ")
pack_checksum = _U32.pack


def database_name(table: str, generation: int) -> str:
    """The database of a table's rows. The generation grows with every snapshot that is installed."""
    return table + ODD if generation & 1 else table


def seed(table: str) -> int:
    """Where the checksum of a record of `table` starts. Raises KeyError for an unknown table."""
    return _seeds[table]


def seal(table: str, key: bytes, payload: bytes) -> bytes:
    """The stored value of `payload`."""
    return pack_checksum(crc32(key + payload, _seeds[table])) + payload


def unseal(table: str, key: bytes, stored: bytes) -> bytes:
    """The payload of a stored value. Raises StoreCorrupt naming table and key."""
    payload = stored[CHECKSUM_BYTES:]
    if pack_checksum(crc32(key + payload, _seeds[table])) != stored[:CHECKSUM_BYTES]:
        raise damaged(table, key)
    return payload


def damaged(table: str, key: bytes, what: str = "its checksum is wrong") -> StoreCorrupt:
    """The error for a record that cannot be trusted."""
    return _damage(describe(table, key), what)


def describe(table: str, key: bytes) -> str:
    """A record's name in messages: `record 01ab… of table steps`."""
    return f"record {key.hex() or '(empty key)'} of table {table}"


def damaged_entry(index: int, what: str = "its checksum is wrong") -> StoreCorrupt:
    """The error for an entry of the log that cannot be trusted."""
    return _damage(entry_name(index), what)


def entry_name(index: int) -> str:
    return f"log entry {index}"


def _damage(name: str, what: str) -> StoreCorrupt:
    return StoreCorrupt(
        f"the store is damaged: {name}: {what}",
        hint="nothing was changed; restore the data directory from a copy, or start over in a new one",
    )


class Head(msgspec.Struct, frozen=True):
    """What every turn of the state rewrites. The state covers the log up to `applied`. `transaction` is LMDB's own
    number of the transaction that wrote it; `generation` says which rows are the state. `frame`: the newest of the log
    that was synced by then.

    A meta page of LMDB has no checksum: a flipped bit there can make an older root look like the newest. Then the
    head that this root leads to names another transaction, and opening refuses.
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
            raise damaged(HEAD, HEAD_KEY, "it has a wrong length") from problem


EMPTY = LogBounds(first=1, last=0, applied=0)
