"""The chunks that this member's attempts have emitted, until they are in the log.

Commands can be repeated or reordered on their way to a new leader. So only one is in flight at a time, which also makes
batches grow with the load, and an attempt's outcome waits until its chunks are applied.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from typing import Final

from attrs import Factory, define

from graft.engine.commands import AppendChunks, ChunkBatch
from graft.ids import StepKey
from graft.plan.calls import MAX_CHUNK_BYTES
from graft.worker.assignment import Assignment

MAX_COMMAND_BYTES: Final = 512 << 10  # may be exceeded by one batch

Attempt = tuple[StepKey, int]  # with its token


@define
class _Stream:
    path: str
    unsent: deque[bytes] = Factory(deque)
    sent: int = 0


class ChunkQueue:
    """The unrecorded chunks of all attempts."""

    def __init__(self) -> None:
        self._streams: dict[Attempt, _Stream] = {}
        self._due: dict[Attempt, None] = {}  # those with unsent chunks, in turn
        self._in_flight: dict[Attempt, ChunkBatch] = {}
        self._must_resend = False

    def add(self, assignment: Assignment, chunks: Sequence[bytes]) -> None:
        attempt = assignment.key, assignment.token
        self._streams.setdefault(attempt, _Stream(assignment.path)).unsent += chunks
        self._due[attempt] = None

    def resume(self, attempt: Attempt, path: str, recorded: int) -> None:
        """Continue the stream of a reclaimed attempt after the chunks that are in the log."""
        if recorded:
            self._streams.setdefault(attempt, _Stream(path, sent=recorded))

    def is_pending(self, attempt: Attempt) -> bool:
        return attempt in self._due or attempt in self._in_flight

    def forget(self, attempt: Attempt) -> None:
        self._streams.pop(attempt, None)
        self._due.pop(attempt, None)

    def next_batches(self) -> tuple[ChunkBatch, ...]:
        """Return the batches of the command to submit now, if there is one."""
        if self._in_flight:
            must_resend, self._must_resend = self._must_resend, False
            return tuple(self._in_flight.values()) if must_resend else ()
        size, self._must_resend = 0, False
        for attempt in list(self._due):
            if size >= MAX_COMMAND_BYTES:
                break
            batch = self._in_flight[attempt] = self._take(attempt)
            size += len(batch.data) + len(batch.path)
        return tuple(self._in_flight.values())

    def _take(self, attempt: Attempt) -> ChunkBatch:
        stream, chunks, size = self._streams[attempt], list[bytes](), 0
        while stream.unsent and size < MAX_CHUNK_BYTES:
            chunks.append(stream.unsent.popleft())
            size += len(chunks[-1]) + 1
        del self._due[attempt]
        if stream.unsent:
            self._due[attempt] = None
        first, stream.sent = stream.sent, stream.sent + len(chunks)
        return ChunkBatch(*attempt[0], attempt[1], first, len(chunks), stream.path, b"[%b]" % b",".join(chunks))

    def applied(self, command: AppendChunks) -> None:
        if self._in_flight and command.batches == tuple(self._in_flight.values()):
            self._in_flight = {}

    def resend(self) -> None:
        """Repeat the command in flight, since a snapshot may have covered it."""
        self._must_resend = True
