"""The write-ahead log: entries and hard state in segment files, with one write and one sync per batch.

A *frame* holds one write batch: a header, any new hard state, one row per entry, and the entries' data. One checksum
covers everything but the data, and each row has its entry's checksum. A bit flip in the data therefore affects only one
entry, whose index and term remain known.

A *segment* starts with a random *salt* that all its frames repeat, so user data cannot be mistaken for a frame.

Frames are numbered, and each is written only after its predecessor is synced. A valid frame thus proves that all
earlier ones were durable, which distinguishes corruption from a torn write.

Recovery scans the frames from oldest to newest:

* An unreadable frame followed by a valid one was synced, so it is *corrupt*. Entries that it may have held are repaired
  from peers. If it may have held the latest hard state, the member must not start, as it could vote twice.
* An incomplete last frame is a *torn write*. It was never acknowledged and is discarded, unless the state proves that
  it was synced (`Watermark`).

Corruption of the very last frame, before any later write, cannot be distinguished from a torn write. Decision 18
explains why segments are not recycled and why each batch ends with `fdatasync`.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from itertools import zip_longest
from pathlib import Path
from struct import Struct
from threading import Lock
from typing import NamedTuple
from zlib import crc32

import msgspec

from graft.errors import StoreCorrupt, SyncFailed
from graft.interfaces import LogBounds, LogEntry, WriteBatch
from graft.platform.files import DISK_FULL_ERRNOS
from graft.storage.failures import corruption_error
from graft.storage.files import File, Files
from graft.storage.records import corrupt_entry_error

MAGIC = b"GRAFTLOG"
SALT_BYTES = 8

_SEGMENT = Struct(">8sQ8sI")  # magic, number of the first frame, salt, checksum
_HEAD = Struct(">8sQQQQQQIi")  # salt, fields of `Frame`, number of rows, length of the hard state
_ROW = Struct(">QQII")  # index, term, length, checksum
_CHECKSUM = Struct(">I")
SEGMENT_HEADER_BYTES = _SEGMENT.size
NO_HARD_STATE = -1

SUFFIX = ".log"
SEGMENT_BYTES = 16 << 20
MIN_ROTATE_BYTES = 256 << 10
"""The size above which a purge rotates the segment that it reaches, so that the log shrinks to what is retained."""

READ_AHEAD = 64 << 10

MIN_PREALLOCATION, MAX_PREALLOCATION = 64 << 10, 1 << 20
"""Bounds on zero-filled preallocation. A sync is cheaper when the file does not grow."""

RESERVE_BYTES = 16 << 10
"""Preallocated space that entries may not use, so that votes and purges succeed on a full disk."""


# Frames


class EntryRow(NamedTuple):
    """The location of an entry in its segment file. `checksum` covers the index, term and data."""

    entry: int
    term: int
    length: int
    checksum: int
    offset: int


class Frame(msgspec.Struct, frozen=True):
    """A frame's metadata.

    The frame truncates the log from `start` and appends its rows; rows below `start` repair corrupt entries. `first`
    and `purged_term` are the resulting bounds. `vote` is the number of the frame with the latest hard state, and
    `generation` is the state generation that the log continues.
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


def pack_segment_header(number: int, salt: bytes) -> bytes:
    """Return the header of a segment that starts with frame `number`."""
    head = _SEGMENT.pack(MAGIC, number, salt, 0)[: -_CHECKSUM.size]
    return head + _CHECKSUM.pack(crc32(head))


def read_segment_header(data: bytes) -> tuple[int, bytes] | None:
    """Return a segment's first frame number and salt, or None if the header is invalid."""
    if len(data) < _SEGMENT.size:
        return None
    magic, number, salt, checksum = _SEGMENT.unpack_from(data)
    if magic != MAGIC or crc32(data[: _SEGMENT.size - _CHECKSUM.size]) != checksum:
        return None
    return number, salt


def entry_checksum(entry: LogEntry) -> int:
    return crc32(entry.data, crc32(b"%d %d" % (entry.index, entry.term)))


def pack_frame(
    salt: bytes,
    offset: int,
    bounds: tuple[int, int, int, int, int, int],
    hard_state: bytes | None,
    entries: Sequence[LogEntry],
) -> tuple[bytes, list[EntryRow]]:
    """Encode a frame for `offset`, returning its bytes and rows. `bounds` is `Frame.number` through `generation`."""
    hard = b"" if hard_state is None else hard_state
    length = NO_HARD_STATE if hard_state is None else len(hard_state)
    position = offset + _HEAD.size + len(hard) + _ROW.size * len(entries) + _CHECKSUM.size
    rows: list[EntryRow] = []
    parts = [_HEAD.pack(salt, *bounds, len(entries), length), hard]
    for entry in entries:
        row = EntryRow(entry.index, entry.term, len(entry.data), entry_checksum(entry), position)
        rows.append(row)
        parts.append(_ROW.pack(row.entry, row.term, row.length, row.checksum))
        position += row.length
    head = b"".join(parts)
    return b"".join((head, _CHECKSUM.pack(crc32(head)), *(entry.data for entry in entries))), rows


def read_frame(data: bytes, offset: int, salt: bytes) -> Frame | None:
    """Parse the frame at `offset`, or return None if its header is invalid. Entry data is not verified."""
    if data[offset : offset + SALT_BYTES] != salt or len(data) < offset + _HEAD.size:
        return None
    _, number, start, first, purged_term, vote, generation, count, length = _HEAD.unpack_from(data, offset)
    table = offset + _HEAD.size + max(0, length)
    end = table + _ROW.size * count
    if length < NO_HARD_STATE or len(data) < end + _CHECKSUM.size:
        return None
    if _CHECKSUM.unpack_from(data, end)[0] != crc32(data[offset:end]):
        return None
    position, rows = end + _CHECKSUM.size, []
    for index, term, size, checksum in _ROW.iter_unpack(data[table:end]):
        rows.append(EntryRow(index, term, size, checksum, position))
        position += size
    hard_state = None if length == NO_HARD_STATE else data[offset + _HEAD.size : table]
    return Frame(number, start, first, purged_term, vote, generation, hard_state, tuple(rows), position)


def find_frame(data: bytes, offset: int, salt: bytes, after: int) -> Frame | None:
    """Return the first valid frame past `offset` whose number exceeds `after`, if any."""
    while (offset := data.find(salt, offset + 1)) >= 0:
        frame = read_frame(data, offset, salt)
        if frame is not None and frame.number > after:
            return frame
    return None


def is_intact(data: bytes, frame: Frame) -> bool:
    """Return whether every entry in `frame` is present and passes its checksum."""
    return all(
        entry_checksum(LogEntry(row.entry, row.term, data[row.offset : row.offset + row.length])) == row.checksum
        for row in frame.rows
    )


# The log


class Watermark(msgspec.Struct, frozen=True):
    """The last `frame` and entry (`applied`) that the stored state proves were synced."""

    frame: int = 0
    applied: int = 0

    def covers(self, frame: Frame) -> bool:
        """Return whether `frame` is known to be synced. Repair rows, below `start`, prove nothing."""
        return frame.number <= self.frame or any(frame.start <= row.entry <= self.applied for row in frame.rows)


class _Segment(msgspec.Struct, eq=False):
    """A segment file. Frames extend to `end` and zeros to `allocated`; `highest` is the highest index written."""

    name: str
    file: File
    salt: bytes
    end: int = SEGMENT_HEADER_BYTES
    allocated: int = 0
    highest: int = 0


class _ReadBuffer:
    """A read-ahead buffer, so that many small entries cost one system call."""

    _segment: _Segment | None = None
    _start = 0
    _data = b""

    def read(self, segment: _Segment, offset: int, size: int, ahead: int) -> bytes:
        position = offset - self._start
        if segment is not self._segment or not 0 <= position <= len(self._data) - size:
            self._segment, self._start, position = segment, offset, 0
            try:
                self._data = segment.file.read_at(offset, max(size, ahead))
            except OSError:  # the error may be in the read-ahead range
                self._data = segment.file.read_at(offset, size)
        return self._data[position : position + size]


class SegmentLog:
    """A log with one writing thread and any number of readers. `number` is the last frame's number.

    Methods raise OSError, or StoreCorrupt with `directory` in the message.
    """

    def __init__(self, files: Files, directory: Path, watermark: Watermark, *, readonly: bool = False) -> None:
        self._files, self._directory, self._readonly = files, directory, readonly
        self._segments: list[_Segment] = []
        self._locations: list[tuple[_Segment, EntryRow] | None] = []  # indexed from `first`; None if corrupt
        self._lock = Lock()  # guards `_locations` and `_segments`
        self.first, self.last, self.purged_term = 1, 0, 0
        self._stated_first = 1  # according to the last frame
        self.number = self._vote = self.generation = 0
        self.hard_state: bytes | None = None
        try:
            self._load(watermark)
        except BaseException:
            self.close()
            raise

    @property
    def used_bytes(self) -> int:
        return sum(segment.end for segment in self._segments)

    def close(self) -> None:
        with self._lock:
            for segment in self._segments:
                segment.file.close()

    def _load(self, watermark: Watermark) -> None:
        names = sorted(name for name in self._files.names() if name.endswith(SUFFIX))
        empty_segment: str | None = None
        synced = watermark.frame
        for name, following in zip_longest(names, names[1:]):
            file = self._files.open(name)
            try:
                data = file.read()
            except OSError as error:
                file.close()
                raise self._corrupt(f"{name} cannot be read: {error.strerror}") from error
            head = read_segment_header(data)
            if head is None:
                file.close()
                if following is not None or any(data[:SEGMENT_HEADER_BYTES]):
                    raise self._corrupt(f"{name} is not a segment of the log")
                empty_segment = name  # crashed before its first frame was synced
                break
            if not self._segments:
                self.number = head[0] - 1
            segment = _Segment(name, file, head[1], allocated=len(data))
            self._segments.append(segment)
            synced = max(synced, self._load_segment(segment, data, watermark, following))
        if self._stated_first < self.first:  # a segment is missing
            self._locations[:0] = [None] * (self.first - self._stated_first)
            self.first = self._stated_first
        if self._vote and self.hard_state is None:
            raise self._corrupt("the member's vote cannot be read")
        if self.number < synced:
            raise self._corrupt(f"the end of its log is missing after entry {self.last}")
        if names and not self._readonly:
            self._finish_recovery(empty_segment)

    def _finish_recovery(self, empty_segment: str | None) -> None:
        """Remove crash leftovers and sync the rest, since a killed process may have left unsynced frames or files."""
        if empty_segment is not None:
            self._files.remove(empty_segment)
        self._sync(self._files)
        if not self._segments:
            return
        newest = self._segments[-1]
        tail = newest.file.read_at(newest.end, newest.allocated - newest.end)
        if tail != bytes(len(tail)):
            newest.file.truncate(newest.end)
            newest.allocated = newest.end
        self._sync(newest.file)

    def _load_segment(self, segment: _Segment, data: bytes, watermark: Watermark, following: str | None) -> int:
        """Load a segment, and return the number of the last synced frame, whether readable or not.

        `following` is the name of the next segment, if any.
        """
        frames, torn = self._frames(segment, data), None
        if following is not None:  # a frame that hit a full disk here may have been rewritten in the next segment
            frames = [frame for frame in frames if _segment_name(frame.number) < following]
        elif self._readonly and frames and frames[-1].number != self.number + len(frames):
            # The gap may be a race with the writer. All frames before the last one seen are complete by now.
            data = segment.file.read()[: frames[-1].end]
            frames = self._frames(segment, data)
        if following is None and frames and not watermark.covers(frames[-1]) and not is_intact(data, frames[-1]):
            torn = frames.pop()
        for frame in frames:
            if len(self._segments) == 1 and frame is frames[0]:  # earlier frames were purged
                self.first, self.last = frame.start, frame.start - 1
            if frame.number != self.number + 1:
                self._mark_gap(frame, watermark.applied)
            self._apply_frame(segment, frame, frame.rows)
            segment.end = frame.end
        return self.number if torn is None else torn.number - 1

    def _frames(self, segment: _Segment, data: bytes) -> list[Frame]:
        """Return the segment's readable frames."""
        frames: list[Frame] = []
        offset, number = segment.end, self.number
        while True:
            frame = read_frame(data, offset, segment.salt)
            if frame is None or frame.number <= number:  # an older frame here is a misdirected write
                later = find_frame(data, offset, segment.salt, number)
                if later is None:
                    return frames
                frame = later
            frames.append(frame)
            number, offset = frame.number, frame.end

    def _mark_gap(self, later: Frame, applied: int) -> None:
        """Mark unapplied entries as corrupt, because unreadable frames before `later` may have replaced them."""
        if self._vote < later.vote < later.number:
            raise self._corrupt("the member's vote cannot be read")
        last_valid = max(self.first - 1, min(self.last, applied))
        del self._locations[last_valid - self.first + 1 :]
        self._locations += [None] * (later.start - 1 - last_valid)
        self.last = max(last_valid, later.start - 1)

    def _apply_frame(self, segment: _Segment, frame: Frame, rows: tuple[EntryRow, ...] | list[EntryRow]) -> None:
        """Update the in-memory index with `frame`."""
        locations = self._locations
        if frame.start < self.first:  # the truncation reaches into a segment that has been removed
            locations.clear()
            self.first = frame.start
        elif frame.start <= self.last:
            del locations[frame.start - self.first :]
        self.last = frame.start - 1
        for row in rows:
            if row.entry > self.last:
                locations.append((segment, row))
                self.last = row.entry
            elif row.entry >= self.first:
                locations[row.entry - self.first] = (segment, row)
            segment.highest = max(segment.highest, row.entry)
        self._stated_first = frame.first
        if frame.first > self.first:
            del locations[: frame.first - self.first]
            self.last = max(self.last, frame.first - 1)
            self.first = frame.first
        self.purged_term, self.number, self.generation = frame.purged_term, frame.number, frame.generation
        self._vote = frame.vote
        if frame.hard_state is not None:
            self.hard_state = frame.hard_state

    def _corrupt(self, detail: str) -> StoreCorrupt:
        return corruption_error(self._directory, detail)

    def term(self, index: int) -> int:
        """Return the term of an entry in the log, or 0 if it is unknown."""
        location = self._locations[index - self.first]
        return 0 if location is None else location[1].term

    def write(self, batch: WriteBatch, after: LogBounds, generation: int, staged: Callable[[], None]) -> None:
        """Write and sync a batch's log changes, which result in the bounds `after`. Call `staged` before the write."""
        entries = batch.entries
        if batch.repaired:
            repaired = {entry.index: entry for entry in batch.repaired}
            entries = [repaired.pop(entry.index, entry) for entry in entries] + list(repaired.values())
        start = self._start(batch, after)
        segment = self._segment(after)
        is_first = segment.end == SEGMENT_HEADER_BYTES  # repeat the hard state, since older segments get deleted
        hard_state = self.hard_state if batch.hard_state is None and is_first else batch.hard_state
        number = self.number + 1
        vote = self._vote if hard_state is None else number
        fields = (number, start, after.first, after.purged_term, vote, generation)
        data, rows = pack_frame(segment.salt, segment.end, fields, hard_state, entries)
        staged()
        self._append(segment, data, RESERVE_BYTES if entries else 0)
        with self._lock:
            segment.end += len(data)
            self._apply_frame(segment, Frame(*fields, hard_state, (), segment.end), rows)
            while len(self._segments) > 1 and self._segments[0].highest < self.first:
                purged = self._segments.pop(0)
                purged.file.close()
                self._files.remove(purged.name)

    def _start(self, batch: WriteBatch, after: LogBounds) -> int:
        if batch.switch is not None and not batch.switch.keep_log:
            return after.first
        return self.last + 1 if batch.truncate_from is None else batch.truncate_from

    def _segment(self, after: LogBounds) -> _Segment:
        """Return the segment for the next frame, rotating if necessary."""
        if self._segments:
            newest = self._segments[-1]
            is_purged = after.first > (self.first if len(self._segments) == 1 else self.last)
            if newest.end < (MIN_ROTATE_BYTES if is_purged else SEGMENT_BYTES):
                return newest
            newest.file.truncate(newest.end)  # on a full disk, this frees space for the next segment
            newest.allocated = newest.end
        try:
            self._start_segment()
        except OSError as error:
            if not self._segments or error.errno not in DISK_FULL_ERRNOS:
                raise  # on a full disk, fall back to the current segment
        return self._segments[-1]

    def _start_segment(self) -> None:
        """Create a segment, and make its name durable before any frame is written to it."""
        number, salt = self.number + 1, os.urandom(SALT_BYTES)
        name = _segment_name(number)
        file = self._files.open(name, new=True)
        try:
            file.write_at(0, pack_segment_header(number, salt))
        except OSError:
            file.close()
            self._files.remove(name)
            self._sync(self._files)  # otherwise it could reappear after a power loss
            raise
        self._sync(self._files)
        with self._lock:
            self._segments.append(_Segment(name, file, salt))

    def _append(self, segment: _Segment, data: bytes, reserve: int) -> None:
        """Write and sync `data`, leaving at least `reserve` preallocated bytes after it."""
        end = segment.end + len(data)
        if end + reserve <= segment.allocated:
            segment.file.write_at(segment.end, data)
        else:
            zeros = min(max(MIN_PREALLOCATION, end), MAX_PREALLOCATION)
            try:
                segment.file.write_at(segment.end, data + bytes(zeros))
            except OSError:  # retry with minimal preallocation
                zeros = reserve
                segment.file.write_at(segment.end, data + bytes(zeros))
            segment.allocated = end + zeros
        self._sync(segment.file)

    def _sync(self, target: File | Files) -> None:
        try:
            target.sync()
        except OSError as error:
            raise SyncFailed(
                f"writing to {self._directory} failed: {error.strerror}",
                hint="check the disk, then restart; all earlier writes are safe",
            ) from error

    def entries(self, first: int, last: int, max_bytes: int) -> list[LogEntry]:
        """See `graft.interfaces.Reader.entries`."""
        entries: list[LogEntry] = []
        size, buffer = 0, _ReadBuffer()
        with self._lock:
            for index in range(max(first, self.first), min(last, self.last) + 1):
                location = self._locations[index - self.first]
                if location is None:
                    raise corrupt_entry_error(index, "it cannot be read")
                segment, row = location
                size += row.length
                if entries and size > max_bytes:
                    break
                ahead = READ_AHEAD if index < last else 0
                try:
                    entry = LogEntry(index, row.term, buffer.read(segment, row.offset, row.length, ahead))
                except OSError as error:
                    raise corrupt_entry_error(index, f"read failed: {error.strerror}") from error
                if entry_checksum(entry) != row.checksum:
                    raise corrupt_entry_error(index)
                entries.append(entry)
        return entries

    def damaged(self, first: int, last: int) -> list[int]:
        """Return the corrupt indexes in a range. Reads are batched, as each system call contends for the GIL."""
        indexes: list[int] = []
        index, max_bytes = max(first, self.first), READ_AHEAD
        while index <= min(last, self.last):
            try:
                index += len(self.entries(index, last if max_bytes else index, max_bytes)) or 1
            except StoreCorrupt:
                if not max_bytes:
                    indexes.append(index)
                    index += 1
                max_bytes = 0  # continue one entry at a time
        return indexes


def _segment_name(number: int) -> str:
    """The segment that begins with frame `number`."""
    return f"{number:020d}{SUFFIX}"
