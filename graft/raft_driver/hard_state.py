"""The stored forms of what Raft keeps: its hard state with the member's incarnation, and entries with their kind."""

from __future__ import annotations

import msgspec

from graft import raft
from graft.errors import StoreCorrupt, StoreFormatUnknown
from graft.interfaces import LogEntry
from graft.raft.records import from_table, to_table

FORMAT = 2
"""Format 1 had no incarnation: it is in the configuration, which names the member itself."""

_encode = msgspec.msgpack.Encoder().encode


def encode_hard_state(state: raft.HardState, incarnation: int) -> bytes:
    return _encode((FORMAT, to_table(state), incarnation))


def decode_hard_state(data: bytes) -> tuple[raft.HardState, int | None]:
    """The hard state, and the incarnation if it was stored.

    Raises StoreFormatUnknown for a newer format, StoreCorrupt if `data` is not a hard state.
    """
    try:
        version, fields, *more = msgspec.msgpack.decode(data)
        if version > FORMAT:
            raise StoreFormatUnknown(
                f"the store's Raft state has format {version}; this version of Graft reads formats up to {FORMAT}",
                hint="use the version of Graft that wrote it, or a newer one",
            )
        return from_table(fields, raft.HardState), int(more[0]) if more else None
    except (ValueError, TypeError, RecursionError) as error:
        raise StoreCorrupt(f"the store's Raft state cannot be read: {error}") from error


def to_stored(entry: raft.Entry) -> LogEntry:
    """The kind of an entry is the first byte of its stored data."""
    return LogEntry(entry.index, entry.term, bytes((entry.kind,)) + entry.data)


def from_stored(entry: LogEntry) -> raft.Entry:
    return raft.Entry(entry.index, entry.term, entry.data[0], entry.data[1:])
