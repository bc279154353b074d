"""The log of a member: entries and hard state in segments of frames (`frames.py`), one write and one sync a turn.

What is found at a start, from the oldest frame to the newest:

* A frame that is damaged, or not there, while a later one is good: it was synced, so this is *damage*. Entries that it
  may have held count as damaged; other members have good copies. If it may have held the newest hard state, the member
  must not start: it could vote twice in a term.
* The last frame is incomplete: it is *torn*, and goes. Its sync had not returned, so nobody was told of it. The state
  says otherwise if it was written after that sync (`Proof`): then this is damage, too.

One hole is left: damage to the very last frame, before anything else is written, looks like a torn end.

docs/decisions/0018-a-log-of-our-own.md says why segments are not used again, and why a turn ends with `fdatasync`.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from itertools import zip_longest
from pathlib import Path
from threading import Lock

import msgspec

from graft.errors import StoreCorrupt, SyncFailed
from graft.files import FULL
from graft.interfaces import LogBounds, LogEntry, Turn
from graft.storage.failures import corrupt
from graft.storage.files import File, Files
from graft.storage.frames import (
    SALT_BYTES,
    SEGMENT_HEAD_BYTES,
    EntryRow,
    Frame,
    checksum_of,
    find_frame,
    is_whole,
    pack_frame,
    read_frame,
    read_segment_head,
    segment_head,
)
from graft.storage.records import damaged_entry

SUFFIX = ".log"
SEGMENT_BYTES = 16 << 20
SPENT_BYTES = 256 << 10
"""A shorter segment goes on although nothing in it is needed any more: a start reads it in no time."""

READ_AHEAD = 64 << 10

LEAST_AHEAD, MOST_AHEAD = 64 << 10, 1 << 20
"""Zeros that are written behind a frame now and then: a sync is cheaper where the file does not grow."""

KEPT_BYTES = 16 << 10
"""Zeros that entries leave, so that a vote, and a purge that makes room, can be written on a full disk."""


class Proof(msgspec.Struct, frozen=True):
    """What the state says about the log: every frame up to `frame` was synced, and entries up to `applied` were."""

    frame: int = 0
    applied: int = 0

    def covers(self, frame: Frame) -> bool:
        """Rows before `start` prove nothing: they repair entries that the state may have covered long before."""
        return frame.number <= self.frame or any(frame.start <= row.entry <= self.applied for row in frame.rows)


class _Segment(msgspec.Struct, eq=False):
    """A file. `end`: of its last frame. `ahead`: of the zeros behind that. `highest`: index that was written to it."""

    name: str
    file: File
    salt: bytes
    end: int = SEGMENT_HEAD_BYTES
    ahead: int = 0
    highest: int = 0


class _Piece:
    """What was read last of a segment, so that many small entries cost one call of the kernel."""

    _segment: _Segment | None = None
    _start = 0
    _data = b""

    def read(self, segment: _Segment, offset: int, size: int, ahead: int) -> bytes:
        at = offset - self._start
        if segment is not self._segment or not 0 <= at <= len(self._data) - size:
            self._segment, self._start, at = segment, offset, 0
            try:
                self._data = segment.file.read_at(offset, max(size, ahead))
            except OSError:  # perhaps of what comes later
                self._data = segment.file.read_at(offset, size)
        return self._data[at : at + size]


class SegmentLog:
    """`number` is of the newest frame. One thread writes; any thread may read.

    Raises OSError, and StoreCorrupt with `directory` in the text.
    """

    def __init__(self, files: Files, directory: Path, proof: Proof, *, readonly: bool = False) -> None:
        self._files, self._directory, self._readonly = files, directory, readonly
        self._segments: list[_Segment] = []
        self._places: list[tuple[_Segment, EntryRow] | None] = []  # of the entries from `first` on; None: damaged
        self._lock = Lock()  # over the places and the segments
        self.first, self.last, self.purged_term = 1, 0, 0
        self._stated_first = 1  # by the newest frame
        self.number = self._vote = self.generation = 0
        self.hard_state: bytes | None = None
        try:
            self._load(proof)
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

    # Loading

    def _load(self, proof: Proof) -> None:
        names = sorted(name for name in self._files.names() if name.endswith(SUFFIX))
        unborn: str | None = None
        synced = proof.frame
        for name, following in zip_longest(names, names[1:]):
            file = self._files.open(name)
            try:
                data = file.read()
            except OSError as error:
                file.close()
                raise self._corrupt(f"{name} cannot be read: {error.strerror}") from error
            head = read_segment_head(data)
            if head is None:
                file.close()
                if following is not None or any(data[:SEGMENT_HEAD_BYTES]):
                    raise self._corrupt(f"{name} is not a segment of the log")
                unborn = name  # a crash came before its first frame was synced
                break
            if not self._segments:
                self.number = head[0] - 1
            segment = _Segment(name, file, head[1], ahead=len(data))
            self._segments.append(segment)
            synced = max(synced, self._read(segment, data, proof, following))
        if self._stated_first < self.first:  # a segment is missing
            self._places[:0] = [None] * (self.first - self._stated_first)
            self.first = self._stated_first
        if self._vote and self.hard_state is None:
            raise self._corrupt("the member's vote cannot be read")
        if self.number < synced:
            raise self._corrupt(f"the end of its log is missing, behind entry {self.last}")
        if names and not self._readonly:
            self._settle(unborn)

    def _settle(self, unborn: str | None) -> None:
        """Remove what a crash left, and sync the rest before anybody relies on it: a process that was killed may have
        written a frame, or made or removed a segment, without syncing that."""
        if unborn is not None:
            self._files.remove(unborn)
        self._sync(self._files)
        if not self._segments:
            return
        newest = self._segments[-1]
        behind = newest.file.read_at(newest.end, newest.ahead - newest.end)
        if behind != bytes(len(behind)):
            newest.file.cut(newest.end)
            newest.ahead = newest.end
        self._sync(newest.file)

    def _read(self, segment: _Segment, data: bytes, proof: Proof, following: str | None) -> int:
        """Take in the frames of a segment. `following`: the name of the next one.

        Returns the number of the newest frame that was synced, whether it can be read or not.
        """
        frames, torn = self._frames(segment, data), None
        if following is not None:  # a full disk may have refused a frame here, which then became the first one there
            frames = [frame for frame in frames if _name(frame.number) < following]
        elif self._readonly and frames and frames[-1].number != self.number + len(frames):
            # Perhaps its holder wrote while we read. All that came before a frame that we saw is there by now.
            data = segment.file.read()[: frames[-1].end]
            frames = self._frames(segment, data)
        if following is None and frames and not proof.covers(frames[-1]) and not is_whole(data, frames[-1]):
            torn = frames.pop()
        for frame in frames:
            if len(self._segments) == 1 and frame is frames[0]:  # what came before it was purged
                self.first, self.last = frame.start, frame.start - 1
            if frame.number != self.number + 1:
                self._lose(frame, proof.applied)
            self._take(segment, frame, frame.rows)
            segment.end = frame.end
        return self.number if torn is None else torn.number - 1

    def _frames(self, segment: _Segment, data: bytes) -> list[Frame]:
        """All that can be read of a segment."""
        found: list[Frame] = []
        offset, number = segment.end, self.number
        while True:
            frame = read_frame(data, offset, segment.salt)
            if frame is None or frame.number <= number:  # an older one was written to the wrong place
                later = find_frame(data, offset, segment.salt, number)
                if later is None:
                    return found
                frame = later
            found.append(frame)
            number, offset = frame.number, frame.end

    def _lose(self, later: Frame, applied: int) -> None:
        """Frames before `later` cannot be read. Entries that the state covers stay as they are: they were committed,
        so no leader has replaced them. Others may have been replaced or cut."""
        if self._vote < later.vote < later.number:
            raise self._corrupt("the member's vote cannot be read")
        kept = max(self.first - 1, min(self.last, applied))
        del self._places[kept - self.first + 1 :]
        self._places += [None] * (later.start - 1 - kept)
        self.last = max(kept, later.start - 1)

    def _take(self, segment: _Segment, frame: Frame, rows: tuple[EntryRow, ...] | list[EntryRow]) -> None:
        """The log as it is after `frame`."""
        places = self._places
        if frame.start < self.first:  # of what was replaced, only the end has a segment that is still there
            places.clear()
            self.first = frame.start
        elif frame.start <= self.last:
            del places[frame.start - self.first :]
        self.last = frame.start - 1
        for row in rows:
            if row.entry > self.last:
                places.append((segment, row))
                self.last = row.entry
            elif row.entry >= self.first:
                places[row.entry - self.first] = (segment, row)
            segment.highest = max(segment.highest, row.entry)
        self._stated_first = frame.first
        if frame.first > self.first:
            del places[: frame.first - self.first]
            self.last = max(self.last, frame.first - 1)
            self.first = frame.first
        self.purged_term, self.number, self.generation = frame.purged_term, frame.number, frame.generation
        self._vote = frame.vote
        if frame.hard_state is not None:
            self.hard_state = frame.hard_state

    def _corrupt(self, what: str) -> StoreCorrupt:
        return corrupt(self._directory, what)

    # Writing

    def term(self, index: int) -> int:
        """The term of an entry that is in the log; 0 if that is not known."""
        place = self._places[index - self.first]
        return 0 if place is None else place[1].term

    def write(self, turn: Turn, after: LogBounds, generation: int, staged: Callable[[], None]) -> None:
        """Write the parts of `turn` that belong to the log, and sync them. `after`: the bounds that follow.

        `staged` is called before the kernel is.
        """
        entries = turn.entries
        if turn.repaired:
            repaired = {entry.index: entry for entry in turn.repaired}
            entries = [repaired.pop(entry.index, entry) for entry in entries] + list(repaired.values())
        start = self._start(turn, after)
        segment = self._segment(after)
        is_first = segment.end == SEGMENT_HEAD_BYTES  # of its segment, whose predecessors go at some time
        hard_state = self.hard_state if turn.hard_state is None and is_first else turn.hard_state
        number = self.number + 1
        vote = self._vote if hard_state is None else number
        fields = (number, start, after.first, after.purged_term, vote, generation)
        data, rows = pack_frame(segment.salt, segment.end, fields, hard_state, entries)
        staged()
        self._append(segment, data, KEPT_BYTES if entries else 0)
        with self._lock:
            segment.end += len(data)
            self._take(segment, Frame(*fields, hard_state, (), segment.end), rows)
            while len(self._segments) > 1 and self._segments[0].highest < self.first:
                spent = self._segments.pop(0)
                spent.file.close()
                self._files.remove(spent.name)

    def _start(self, turn: Turn, after: LogBounds) -> int:
        if turn.switch is not None and not turn.switch.keep_log:
            return after.first
        return self.last + 1 if turn.truncate_from is None else turn.truncate_from

    def _segment(self, after: LogBounds) -> _Segment:
        """Where the next frame goes."""
        if self._segments:
            newest = self._segments[-1]
            is_spent = after.first > self.last and newest.end >= SPENT_BYTES
            if newest.end < SEGMENT_BYTES and not is_spent:
                return newest
            newest.file.cut(newest.end)  # on a full disk, this is the room for the next one
            newest.ahead = newest.end
        try:
            self._begin_segment()
        except OSError as error:
            if not self._segments or error.errno not in FULL:
                raise  # else there may still be room in the newest one
        return self._segments[-1]

    def _begin_segment(self) -> None:
        """Its name is durable before a frame is in it."""
        number, salt = self.number + 1, os.urandom(SALT_BYTES)
        name = _name(number)
        file = self._files.open(name, new=True)
        try:
            file.write_at(0, segment_head(number, salt))
        except OSError:
            file.close()
            self._files.remove(name)
            self._sync(self._files)  # or a power cut might bring it back
            raise
        self._sync(self._files)
        with self._lock:
            self._segments.append(_Segment(name, file, salt))

    def _append(self, segment: _Segment, data: bytes, kept: int) -> None:
        """One write and one sync. `kept`: the least number of zeros behind `data`."""
        end = segment.end + len(data)
        if end + kept <= segment.ahead:
            segment.file.write_at(segment.end, data)
        else:
            zeros = min(max(LEAST_AHEAD, end), MOST_AHEAD)
            try:
                segment.file.write_at(segment.end, data + bytes(zeros))
            except OSError:  # perhaps there is just enough room for this
                zeros = kept
                segment.file.write_at(segment.end, data + bytes(zeros))
            segment.ahead = end + zeros
        self._sync(segment.file)

    def _sync(self, what: File | Files) -> None:
        try:
            what.sync()
        except OSError as error:
            raise SyncFailed(
                f"writing to {self._directory} failed: {error.strerror}",
                hint="check the disk, then start again; every turn before this one is safe",
            ) from error

    # Reading

    def entries(self, first: int, last: int, max_bytes: int) -> list[LogEntry]:
        """See `graft.interfaces.Reader.entries`."""
        found: list[LogEntry] = []
        size, piece = 0, _Piece()
        with self._lock:
            for index in range(max(first, self.first), min(last, self.last) + 1):
                place = self._places[index - self.first]
                if place is None:
                    raise damaged_entry(index, "it cannot be read")
                segment, row = place
                size += row.length
                if found and size > max_bytes:
                    break
                ahead = READ_AHEAD if index < last else 0
                try:
                    entry = LogEntry(index, row.term, piece.read(segment, row.offset, row.length, ahead))
                except OSError as error:
                    raise damaged_entry(index, f"the disk says: {error.strerror}") from error
                if checksum_of(entry) != row.checksum:
                    raise damaged_entry(index)
                found.append(entry)
        return found

    def damaged(self, first: int, last: int) -> list[int]:
        """Good entries are read many at a time: each call of the kernel takes the interpreter from the Trio thread."""
        found: list[int] = []
        index, most = max(first, self.first), READ_AHEAD
        while index <= min(last, self.last):
            try:
                index += len(self.entries(index, last if most else index, most)) or 1
            except StoreCorrupt:
                if not most:
                    found.append(index)
                    index += 1
                most = 0  # one by one from now on
        return found


def _name(number: int) -> str:
    """The segment that begins with frame `number`."""
    return f"{number:020d}{SUFFIX}"
