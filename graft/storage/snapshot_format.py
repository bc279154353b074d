"""The snapshot file format::

    GRAFTSN1
    block   payload length (u32), CRC-32 (u32), payload: msgpack of (table, [key, value, key, value, ...])
    end     length 0 (u32), CRC-32 of the next field (u32), row count (u64)

Integers are big-endian. Tables are identified by name, so later versions can add more. A reader holds one block in
memory at a time. The file's SHA-256 is stored separately, in hexadecimal.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from struct import Struct
from zlib import crc32

import msgspec

from graft.errors import StoreCorrupt
from graft.interfaces import TABLES, Change

MAGIC = b"GRAFTSN1"
BLOCK_BYTES = 64 << 10
"""A block ends with the first row that reaches this size."""

_BLOCK = Struct(">II")
_COUNT = Struct(">Q")

_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(tuple[str, list[bytes]]).decode


def encode(rows: Iterable[tuple[str, bytes, bytes]]) -> Iterator[bytes]:
    """Yield the file block by block. `rows` must be grouped by table."""
    yield MAGIC
    total, size = 0, 0
    block: list[bytes] = []
    current = ""
    for table, key, value in rows:
        if block and (table != current or size >= BLOCK_BYTES):
            yield _pack_block(_encode((current, block)))
            block, size = [], 0
        current = table
        block += (key, value)
        size += len(key) + len(value)
        total += 1
    if block:
        yield _pack_block(_encode((current, block)))
    count = _COUNT.pack(total)
    yield _BLOCK.pack(0, crc32(count)) + count


def _pack_block(payload: bytes) -> bytes:
    return _BLOCK.pack(len(payload), crc32(payload)) + payload


def decode(read: Callable[[int], bytes]) -> Iterator[list[Change]]:
    """Yield each block's rows from a file-like `read` function. Raises StoreCorrupt."""
    if read(len(MAGIC)) != MAGIC:
        raise invalid_snapshot_error("invalid header")
    total = 0
    while True:
        head = read(_BLOCK.size)
        if len(head) < _BLOCK.size:
            raise invalid_snapshot_error("the file is truncated")
        length, checksum = _BLOCK.unpack(head)
        payload = read(length or _COUNT.size)
        if crc32(payload) != checksum:
            raise invalid_snapshot_error("block checksum mismatch")
        if not length:
            if _COUNT.unpack(payload)[0] != total:
                raise invalid_snapshot_error("rows are missing")
            return
        try:
            table, flat = _decode(payload)
        except ValueError as error:
            raise invalid_snapshot_error(str(error)) from error
        if table not in TABLES:
            raise invalid_snapshot_error(f"this version of Graft does not support table {table!r}")
        total += len(flat) // 2
        yield [(table, flat[i], flat[i + 1]) for i in range(0, len(flat), 2)]


def invalid_snapshot_error(detail: str) -> StoreCorrupt:
    return StoreCorrupt(f"invalid snapshot: {detail}", hint="it will be requested again; nothing was changed")
