"""Random access to step logs, in files or in the archive: pages in both directions, and search.

A position is a byte offset in each file. A timestamp would be shorter, but it would skip lines after a clock
adjustment, and those of a remote job that arrive late.
"""

from __future__ import annotations

import hashlib
import heapq
import os
import zlib
from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import cached_property, lru_cache, partial
from itertools import groupby, starmap
from operator import attrgetter, itemgetter
from typing import Final

from attrs import evolve

from graft.api.inspection import (
    END_OF_LOG,
    MAX_LINE,
    MAX_LOG_FILES,
    LocatedLine,
    LogPosition,
    LogQuery,
    LogSlice,
    take_page,
)
from graft.api.logs import has_level, without_escapes
from graft.api.runs import is_in_step
from graft.interfaces import BlobStore
from graft.worker.logs.archive import LogChunk, Segment, archived_files
from graft.worker.logs.store import BLOCK_BYTES, LogStore, open_log, parse_line, safe_name, text_size

SEARCH_BLOCK_BYTES: Final = 256 << 10
HEAD_BYTES: Final = 26  # the time and the attempt of the first line


class _LogFile:
    """The log of one step on one member. `read` takes an offset and a length, and `written` orders files by age."""

    def __init__(self, path: str, member: str, length: int, written: int, read: Callable[[int, int], bytes]) -> None:
        self.path, self.written = path, written
        self._member, self._length, self._read = member, length, read

    @cached_property
    def id(self) -> str:
        """An id that the archived copy shares, and that a replaced member's new file does not."""
        return hashlib.blake2b(
            repr((self._member, safe_name(self.path), self._read(0, HEAD_BYTES))).encode(), digest_size=6
        ).hexdigest()

    @cached_property
    def size(self) -> int:
        """The end of the last complete line."""
        return self._line_start(self._length)

    def _line_start(self, offset: int) -> int:
        while offset > 0:
            start = max(0, offset - BLOCK_BYTES)
            if (newline := self._read(start, offset - start).rfind(b"\n")) >= 0:
                return start + newline + 1
            offset = start
        return 0

    def position(self, query: LogQuery) -> int:
        if self.id in query.offsets:
            return query.offsets[self.id]  # may exceed the size of an archived copy
        if query.time in ("", END_OF_LOG):
            return self.size if query.time else 0
        time = query.time.encode()
        return bisect_left(range(self.size), time, key=lambda offset: self._read(self._line_start(offset), len(time)))

    def _blocks(self, offset: int, block_bytes: int) -> Iterator[tuple[int, bytes]]:
        """Yield blocks of complete lines with their offsets."""
        length = block_bytes
        while offset < self.size:
            data = self._read(offset, min(length, self.size - offset))
            if end := data.rfind(b"\n") + 1:
                yield offset, data[:end]
                offset, length = offset + end, block_bytes
            elif len(data) < length:
                return  # the run was removed
            else:
                length *= 4

    def _locate(self, offset: int, raw: bytes) -> LocatedLine:
        line = parse_line(raw, self.path)
        if len(line.text) > MAX_LINE:
            line = evolve(line, text=_shorten(line.text))
        line = evolve(line, member=self._member) if self._member else line
        return LocatedLine(line, self.id, offset, offset + len(raw) + 1)

    def lines_after(self, offset: int) -> Iterator[LocatedLine]:
        for block in self._blocks(offset, BLOCK_BYTES):
            yield from starmap(self._locate, _split(*block))

    def lines_before(self, offset: int) -> Iterator[LocatedLine]:
        end = min(offset, self.size)
        while end:
            start = self._line_start(end - BLOCK_BYTES)
            yield from starmap(self._locate, reversed(list(_split(start, self._read(start, end - start)))))
            end = start

    def matches(self, text: str, level: str, offset: int) -> Iterator[LocatedLine]:
        """Yield the lines that contain `text`, which is case-folded, and have at least `level`."""

        def visible(data: bytes) -> str:
            return without_escapes(data.decode("utf-8", "replace"))

        for block_start, block in self._blocks(offset, SEARCH_BLOCK_BYTES):
            for start, raw in _split(block_start, block) if text in visible(block).casefold() else ():
                line = visible(raw.split(b" ", 3)[-1])  # without the time, the attempt and the stream
                if text in line.casefold() and has_level(line, level):
                    yield self._locate(start, raw)


def _shorten(text: str) -> str:
    """Return the start of an overlong line or, if it was redrawn, its latest states."""
    redrawn = text.rstrip("\r").find("\r", len(text) - MAX_LINE)
    return text[redrawn:] if redrawn >= 0 else f"{text[:MAX_LINE]}… ({len(text) - MAX_LINE} more characters)"


def _split(offset: int, block: bytes) -> Iterator[tuple[int, bytes]]:
    for raw in block.split(b"\n")[:-1]:
        yield offset, raw
        offset += len(raw) + 1


def read_slice(
    query: LogQuery, store: LogStore, member: str, chunks: Sequence[LogChunk], blobs: BlobStore | None
) -> LogSlice:
    """Execute a query over the files that `member` has in `store`, and over archived chunks. This blocks."""
    files = [] if query.archived_except else list(_stored_files(store, member, query))
    only = None if query.nested else query.path or None
    archived, problems = ({}, {}) if blobs is None else archived_files(chunks, blobs, only)
    for number, ((_, writer, path), segments) in enumerate(archived.items()):
        if is_in_step(path, query.path):
            copy = _ArchivedCopy(segments)
            files.append(_LogFile(path, writer, copy.length, number, copy.read))
    if query.search or query.level:
        lines, has_more = take_page(_search(files, query), query.limit)
        return LogSlice(lines, has_more=has_more, warnings=tuple(problems.values()))
    return evolve(_page(files, query), warnings=tuple(problems.values()))


def _page(files: Sequence[_LogFile], query: LogQuery) -> LogSlice:
    limit = min(query.max_files, MAX_LOG_FILES)
    recent = heapq.nlargest(limit, files, key=lambda file: (file.path == query.anchor, file.written, file.path))
    merged = sorted((file for file in recent if file.size), key=attrgetter("path"), reverse=query.reverse)
    offsets = {file.id: file.position(query) for file in merged}
    streams = [(file.lines_before if query.reverse else file.lines_after)(offsets[file.id]) for file in merged]
    lines, has_more = take_page(heapq.merge(*streams, key=attrgetter("line.time"), reverse=query.reverse), query.limit)
    return LogSlice(lines, offsets, {file.id: file.size for file in merged}, has_more, len(files) - len(recent))


def _search(files: Iterable[_LogFile], query: LogQuery) -> Iterator[LocatedLine]:
    """Yield the matching lines in the order of `LogPosition`."""
    resume = query.resume or LogPosition("", "", 0)
    remaining = sorted((file for file in files if file.path >= resume.path), key=attrgetter("path"))
    for path, copies in groupby(remaining, attrgetter("path")):
        for file in sorted(copies, key=attrgetter("id")):
            if (path, file.id) >= (resume.path, resume.file):
                offset = resume.offset if file.id == resume.file else 0
                yield from file.matches(query.search.casefold(), query.level, offset)


def _stored_files(store: LogStore, member: str, query: LogQuery) -> Iterator[_LogFile]:
    if store.directory is None:
        return
    directory = str(store.directory / safe_name(query.run_id))
    for path in [query.path] if query.path and not query.nested else store.paths(query.run_id):
        if not is_in_step(path, query.path):
            continue
        name = f"{directory}/{safe_name(path)}.log"
        with suppress(FileNotFoundError):
            status = os.lstat(name)
            size = text_size(name, status, store.key)
            yield _LogFile(path, member, size, status.st_mtime_ns, partial(_read_file, name, store.key))


def _read_file(name: str, key: bytes, offset: int, length: int) -> bytes:
    with suppress(FileNotFoundError), open_log(name, key) as file:
        file.seek(offset)
        return file.read(length)
    return b""


class _ArchivedCopy:
    """The segments of a file as contiguous bytes. Overlaps are dropped, and gaps are closed."""

    def __init__(self, segments: Iterable[Segment]) -> None:
        self._parts: list[tuple[int, int, bytes]] = []  # end offset, length, compressed data
        self._decompress = lru_cache(1)(zlib.decompress)
        self.length = covered = 0
        for segment in sorted(segments, key=attrgetter("start")):
            if (new := segment.end - max(covered, segment.start)) > 0:
                self.length, covered = self.length + new, segment.end
                self._parts.append((self.length, new, segment.data))

    def read(self, offset: int, length: int) -> bytes:
        data = b""
        for end, size, compressed in self._parts[bisect_left(self._parts, offset + 1, key=itemgetter(0)) :]:
            if len(data) >= length:
                break
            data += self._decompress(compressed)[-min(size, end - offset) :][: length - len(data)]
        return data
