"""The format of archived step logs, which outlive the member that wrote them.

A *chunk* holds what one member has appended to one run's log files since its previous chunk. Its record is a row of the
run, so retention, garbage collection and backups treat it like a result. As with results, a small chunk is stored in
its row and a large one as a blob. A chunk never spans runs, so that removing a run removes its output.

Segments carry their file offsets, which makes a repeated or overlapping chunk harmless.
"""

from __future__ import annotations

import heapq
import zlib
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from typing import Any, Final

import msgspec
from attrs import evolve

from graft.api.logs import LogLine
from graft.errors import StorageError
from graft.interfaces import BlobStore
from graft.worker.logs.store import GRAFT_STREAM, LogStore, parse_line, safe_name

SEGMENT_BYTES: Final = 256 << 10  # a reader holds one decompressed segment per step
CHUNK_BYTES: Final = 16 << 20  # before compression


class Segment(msgspec.Struct, frozen=True, array_like=True):
    """The complete lines between two offsets of a step's log file, compressed with zlib."""

    path: str
    start: int
    end: int
    data: bytes


class LogChunk(msgspec.Struct, frozen=True, omit_defaults=True):
    """The record of a chunk, stored as JSON. Its segments, as msgpack, are in either `inline` or `file`."""

    member: str
    origin: str  # see `LogStore.origin`
    total_bytes: int  # of the run's logs that `origin` has archived, including this chunk
    inline: bytes = b""
    file: dict[str, Any] | None = None  # see `graft.plan.artifacts.stored_file`

    def segments(self, blobs: BlobStore) -> list[Segment]:
        """Load the segments. Raises StorageError."""
        content = b"".join(blobs.read(self.file["sha256"])) if self.file else self.inline
        return msgspec.msgpack.decode(content, type=list[Segment])


def decode_chunks(rows: Iterable[bytes]) -> list[LogChunk]:
    return [msgspec.json.decode(row, type=LogChunk) for row in rows]


def blob_hashes(chunks: Iterable[LogChunk]) -> list[str]:
    return [chunk.file["sha256"] for chunk in chunks if chunk.file]


def archived_offsets(chunks: Iterable[LogChunk], blobs: BlobStore) -> dict[str, int]:
    """Return how far one origin's chunks cover each step's file without a gap."""
    offsets: dict[str, int] = {}
    for chunk in chunks:
        with suppress(StorageError):  # its lines will be archived again
            for segment in chunk.segments(blobs):
                if segment.start <= offsets.get(segment.path, 0) < segment.end:
                    offsets[segment.path] = segment.end
    return offsets


def new_segments(store: LogStore, run_id: str, offsets: Mapping[str, int], sizes: Mapping[str, int]) -> list[Segment]:
    """Read up to about `CHUNK_BYTES` of the complete lines that follow `offsets` in the files of these `sizes`."""
    segments, remaining = list[Segment](), CHUNK_BYTES
    for path, size in sizes.items():
        start = offsets.get(path, 0)
        while start < size and remaining > 0 and (data := store.read_block(run_id, path, start, SEGMENT_BYTES)):
            segments.append(Segment(path, start, start + len(data), zlib.compress(data, 1)))
            start, remaining = start + len(data), remaining - len(data)
    return segments


def archived_files(
    chunks: Iterable[LogChunk], blobs: BlobStore, path: str | None
) -> tuple[dict[tuple[str, str, str], list[Segment]], dict[str, str]]:
    """Return the segments by origin, member and step, and a message for each member with unreadable chunks."""
    files: dict[tuple[str, str, str], list[Segment]] = {}
    problems: dict[str, str] = {}
    name = None if path is None else safe_name(path)
    for chunk in chunks:
        try:
            for segment in chunk.segments(blobs):
                if name is None or name == safe_name(segment.path):
                    files.setdefault((chunk.origin, chunk.member, path or segment.path), []).append(segment)
        except StorageError as error:
            problems[chunk.member] = f"some logs of {chunk.member} are unavailable: {error.message}"
    return files, problems


def archived_lines(chunks: Iterable[LogChunk], blobs: BlobStore, path: str | None = None) -> Iterator[LogLine]:
    """Yield the lines of one step, or of all steps merged by time. Unreadable chunks are reported in a line."""
    files, problems = archived_files(chunks, blobs, path)
    for member, problem in problems.items():
        yield LogLine("", path or "", 0, GRAFT_STREAM, problem, member=member)
    yield from heapq.merge(*(_lines(segments, member, step) for (_, member, step), segments in files.items()))


def _lines(segments: list[Segment], member: str, path: str) -> Iterator[LogLine]:
    offset = 0
    for segment in sorted(segments, key=lambda segment: segment.start):
        data = zlib.decompress(segment.data)[max(0, offset - segment.start) :]
        offset = max(offset, segment.end)
        for raw in data.split(b"\n")[:-1]:
            yield evolve(parse_line(raw, path), member=member)
