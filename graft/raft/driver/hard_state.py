"""On-disk encoding of Raft's hard state and log entries."""

from __future__ import annotations

import msgspec

from graft import raft
from graft.errors import StoreCorrupt, StoreFormatUnknown
from graft.interfaces import LogEntry
from graft.raft.records import from_table, to_table

FORMAT = 2
"""Format 1 stored the incarnation only in the configuration."""

_encode = msgspec.msgpack.Encoder().encode


def encode_hard_state(state: raft.HardState, incarnation: int) -> bytes:
    return _encode((FORMAT, to_table(state), incarnation))


def decode_hard_state(data: bytes) -> tuple[raft.HardState, int | None]:
    """Decode the hard state and, if it was stored, the incarnation.

    Raises StoreFormatUnknown for a newer format, and StoreCorrupt for invalid data.
    """
    try:
        version, fields, *extra = msgspec.msgpack.decode(data)
        if version > FORMAT:
            raise StoreFormatUnknown(
                f"the store's Raft state has format {version}; this version of Graft reads formats up to {FORMAT}",
                hint="use the version of Graft that wrote it, or a newer one",
            )
        return from_table(fields, raft.HardState), int(extra[0]) if extra else None
    except (ValueError, TypeError, RecursionError) as error:
        raise StoreCorrupt(f"the store's Raft state cannot be read: {error}") from error


def to_stored(entry: raft.Entry) -> LogEntry:
    """Convert an entry for storage, prefixing its data with one byte for the kind."""
    return LogEntry(entry.index, entry.term, bytes((entry.kind,)) + entry.data)


def from_stored(entry: LogEntry) -> raft.Entry:
    return raft.Entry(entry.index, entry.term, entry.data[0], entry.data[1:])
