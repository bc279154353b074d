"""How the log looks on the disk: segments of frames.

A *frame* is what one turn writes to the log, in one piece: its head, the hard state if there is a new one, a row for
each entry, and the data of the entries. A checksum covers all but the data, and each row has one over its entry. So a
flipped bit in an entry damages this entry only, and its place and term are still known.

A *segment* is a file of frames. It begins with a *salt*, random bytes that every frame in it repeats: no data of a user
can pass for a frame.

Frames are numbered. One is written after the one before it was synced, so a good frame proves that everything before it
was on the disk. On that rests the difference between a *torn* end, which was never acknowledged, and damage
(`graft.storage.segment_log`).
"""

from __future__ import annotations

from collections.abc import Sequence
from struct import Struct
from typing import NamedTuple
from zlib import crc32

import msgspec

from graft.interfaces import LogEntry

MAGIC = b"GRAFTLOG"
SALT_BYTES = 8

_SEGMENT = Struct(">8sQ8sI")  # magic, number of the first frame, salt, checksum
_HEAD = Struct(">8sQQQQQQIi")  # salt, fields of `Frame`, number of rows, length of the hard state
_ROW = Struct(">QQII")  # index, term, length, checksum
_CHECKSUM = Struct(">I")
SEGMENT_HEAD_BYTES = _SEGMENT.size
NO_HARD_STATE = -1


class EntryRow(NamedTuple):
    """Where an entry lies: `offset` is in the segment's file. `checksum` covers index, term and data."""

    entry: int
    term: int
    length: int
    checksum: int
    offset: int


class Frame(msgspec.Struct, frozen=True):
    """A frame without its data.

    The log is cut before `start`, and then gets the rows whose indexes begin there; rows before it replace damaged
    entries. `first` and `purged_term`: the bounds of the log afterwards. `vote`: the number of the frame that has the
    newest hard state, this one included. `generation`: of the state that the log continues.
    """

    number: int
    start: int
    first: int
    purged_term: int
    vote: int
    generation: int
    hard_state: bytes | None
    rows: tuple[EntryRow, ...]
    end: int


def segment_head(number: int, salt: bytes) -> bytes:
    """The first bytes of a segment whose first frame has `number`."""
    head = _SEGMENT.pack(MAGIC, number, salt, 0)[: -_CHECKSUM.size]
    return head + _CHECKSUM.pack(crc32(head))


def read_segment_head(data: bytes) -> tuple[int, bytes] | None:
    """The number of its first frame, and the salt; None when the bytes are not the head of a segment."""
    if len(data) < _SEGMENT.size:
        return None
    magic, number, salt, checksum = _SEGMENT.unpack_from(data)
    if magic != MAGIC or crc32(data[: _SEGMENT.size - _CHECKSUM.size]) != checksum:
        return None
    return number, salt


def checksum_of(entry: LogEntry) -> int:
    return crc32(entry.data, crc32(b"%d %d" % (entry.index, entry.term)))


def pack_frame(
    salt: bytes,
    offset: int,
    bounds: tuple[int, int, int, int, int, int],
    hard_state: bytes | None,
    entries: Sequence[LogEntry],
) -> tuple[bytes, list[EntryRow]]:
    """The bytes of a frame that will lie at `offset`, and its rows. `bounds`: the fields of `Frame` from `number` to
    `generation`."""
    hard = b"" if hard_state is None else hard_state
    length = NO_HARD_STATE if hard_state is None else len(hard_state)
    place = offset + _HEAD.size + len(hard) + _ROW.size * len(entries) + _CHECKSUM.size
    rows: list[EntryRow] = []
    parts = [_HEAD.pack(salt, *bounds, len(entries), length), hard]
    for entry in entries:
        row = EntryRow(entry.index, entry.term, len(entry.data), checksum_of(entry), place)
        rows.append(row)
        parts.append(_ROW.pack(row.entry, row.term, row.length, row.checksum))
        place += row.length
    head = b"".join(parts)
    return b"".join((head, _CHECKSUM.pack(crc32(head)), *(entry.data for entry in entries))), rows


def read_frame(data: bytes, offset: int, salt: bytes) -> Frame | None:
    """The frame at `offset` of a segment's content; None when there is none, or its head is damaged. Its data may be
    damaged, or not be there."""
    if data[offset : offset + SALT_BYTES] != salt or len(data) < offset + _HEAD.size:
        return None
    _, number, start, first, purged_term, vote, generation, count, length = _HEAD.unpack_from(data, offset)
    table = offset + _HEAD.size + max(0, length)
    end = table + _ROW.size * count
    if length < NO_HARD_STATE or len(data) < end + _CHECKSUM.size:
        return None
    if _CHECKSUM.unpack_from(data, end)[0] != crc32(data[offset:end]):
        return None
    place, rows = end + _CHECKSUM.size, []
    for index, term, size, checksum in _ROW.iter_unpack(data[table:end]):
        rows.append(EntryRow(index, term, size, checksum, place))
        place += size
    hard_state = None if length == NO_HARD_STATE else data[offset + _HEAD.size : table]
    return Frame(number, start, first, purged_term, vote, generation, hard_state, tuple(rows), place)


def find_frame(data: bytes, offset: int, salt: bytes, after: int) -> Frame | None:
    """The first good frame behind `offset` with a number above `after`."""
    while (offset := data.find(salt, offset + 1)) >= 0:
        frame = read_frame(data, offset, salt)
        if frame is not None and frame.number > after:
            return frame
    return None


def is_whole(data: bytes, frame: Frame) -> bool:
    """Whether the data of every entry of `frame` is there and sound."""
    return all(
        checksum_of(LogEntry(row.entry, row.term, data[row.offset : row.offset + row.length])) == row.checksum
        for row in frame.rows
    )
