"""The worker's side of `ctx.emit`. Chunks wait briefly, so that those of all attempts share a log entry."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import trio

from graft.errors import UsageError
from graft.plan.calls import MAX_ATTEMPT_CHUNK_BYTES, MAX_CHUNK_BYTES

if TYPE_CHECKING:
    from graft.worker.logs.redaction import RedactedChunks, Redactor

FLUSH_SECONDS: Final = 0.05
PAUSE_SECONDS: Final = 1.0  # after which a chunk that ends like the first bytes of a secret is taken for ordinary text
MAX_DELIVERY_BYTES: Final = 1 << 20  # which has to fit in a message of a worker host
OVERHEAD_BYTES: Final = 16  # counted for each chunk, which bounds their number


def counted_size(chunks: Sequence[bytes]) -> int:
    """Return how much chunks count toward `MAX_ATTEMPT_CHUNK_BYTES`."""
    return sum(map(len, chunks)) + OVERHEAD_BYTES * len(chunks)


class ChunkTimer:
    """A worker's timer for flushing emitters. It is created on the Trio thread, and `background` outlives attempts."""

    def __init__(self, background: trio.Nursery) -> None:
        self._background, self._token = background, trio.lowlevel.current_trio_token()
        self._lock = threading.Lock()
        self._due: list[Emitter] = []

    def schedule(self, emitter: Emitter) -> None:
        """Flush an emitter soon. Any thread may call this."""
        with self._lock:
            self._due.append(emitter)
            if len(self._due) == 1:
                with suppress(trio.RunFinishedError):  # an abandoned thread may outlive the event loop
                    self._token.run_sync_soon(self._start)

    def _start(self) -> None:
        with self._lock:
            if all(emitter.is_closed for emitter in self._due):  # so the nursery may be closed too
                self._due = []
            else:
                self._background.start_soon(self._flush_later)

    async def _flush_later(self) -> None:
        await trio.sleep(FLUSH_SECONDS)
        with self._lock:
            due, self._due = self._due, []
        for emitter in due:
            emitter.flush()


class Emitter:
    """The chunks of one attempt. Any thread may call `add`; the rest, like `deliver`, runs on the Trio thread."""

    def __init__(self, timer: ChunkTimer, deliver: Callable[[Sequence[bytes]], None]) -> None:
        self._timer, self._deliver = timer, deliver
        self._lock = threading.Lock()
        self._chunks: list[bytes] = []
        self._redacted: RedactedChunks | None = None
        self._total_bytes = 0
        self._idle_flushes = 0  # since the last chunk
        self._is_scheduled = False
        self.is_closed = False

    def add(self, chunk: bytes, redactor: Redactor | None = None) -> None:
        """Queue a JSON chunk, unless the attempt has settled. Raises UsageError beyond the limits."""
        if len(chunk) > MAX_CHUNK_BYTES:
            raise UsageError(f"the chunk has {len(chunk)} bytes; the limit is {MAX_CHUNK_BYTES}", hint="split it")
        with self._lock:
            if self.is_closed:
                return
            if self._total_bytes + len(chunk) + OVERHEAD_BYTES > MAX_ATTEMPT_CHUNK_BYTES:
                problem = f"an attempt can emit at most {MAX_ATTEMPT_CHUNK_BYTES >> 20} MiB"
                raise UsageError(problem, hint="store bulk data with `ctx.keep`, or spread the work over more steps")
            self._total_bytes += len(chunk) + OVERHEAD_BYTES
            if redactor and self._redacted is None:
                from graft.worker.logs.redaction import RedactedChunks  # lazy: most flows have no secrets

                self._redacted = RedactedChunks(redactor)
            self._chunks += [chunk] if self._redacted is None else self._redacted.feed(chunk)
            self._idle_flushes = 0
            was_scheduled = self._is_scheduled
            self._is_scheduled = True
        if not was_scheduled:
            self._timer.schedule(self)

    def flush(self) -> None:
        with self._lock:
            self._is_scheduled = False
            if self._redacted is not None and self._redacted.may_release:
                self._idle_flushes += 1
                if self._idle_flushes * FLUSH_SECONDS >= PAUSE_SECONDS:
                    self._chunks += self._redacted.finish()
                else:
                    self._is_scheduled = True
                    self._timer.schedule(self)
            chunks, self._chunks = self._chunks, []
        for part in _parts(chunks):
            self._deliver(part)

    def close(self) -> None:
        """Deliver the remaining chunks, ahead of the attempt's outcome."""
        with self._lock:
            self.is_closed = True
            if self._redacted is not None:
                self._chunks += self._redacted.finish()
        self.flush()


def _parts(chunks: list[bytes]) -> Iterator[list[bytes]]:
    start = size = 0
    for end, chunk in enumerate(chunks, 1):
        size += len(chunk) + OVERHEAD_BYTES
        if size >= MAX_DELIVERY_BYTES or end == len(chunks):
            yield chunks[start:end]
            start, size = end, 0
