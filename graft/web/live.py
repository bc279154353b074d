"""Server-sent events whose reads are shared between watchers.

Streams poll on a common tick, and those that need the same data in a tick share one read and one encoded message. The
tick slows down as streams are added, and an expensive read is repeated less often, so watchers take a bounded share of
a member's time. Subscribing to the engine would instead cost time for each event, of which a map emits thousands per
second. A slow client holds no buffer: it just skips ticks.

Every role in a namespace sees the same runs, so a read on behalf of one authorized caller serves the others there.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Awaitable, Callable, Hashable, Iterator
from contextlib import contextmanager
from math import inf
from typing import Any, Final, cast

import msgspec
import trio
from attrs import Factory, define, frozen

from graft.api.protocol import RunReader
from graft.web.problems import HttpError
from graft.web.responses import Stream
from graft.web.routing import Call

REST_FACTOR: Final = 10
MAX_REST_SECONDS: Final = 3.0

EVENT_STREAM: Final = "text/event-stream"
MAX_STREAMS: Final = 500
TICK_SECONDS: Final = 0.25  # with few streams
STREAMS_PER_TICK: Final = 7  # the tick grows by `TICK_SECONDS` for every this many streams
KEEPALIVE_SECONDS: Final = 15.0
RETRY: Final = b"retry: 1000\n\n"
KEEPALIVE: Final = b": keepalive\n\n"
END: Final = b"event: end\ndata: {}\n\n"


def rest_until(started_at: float) -> float:
    """Return when a read that has just finished may be repeated, so that it takes a small share of the time."""
    now = trio.current_time()
    return now + min(REST_FACTOR * (now - started_at), MAX_REST_SECONDS)


@define
class _Queue:
    """The requests for one key. Reads are numbered, and `result` is from the read `finished`."""

    lock: trio.Lock = Factory(trio.Lock)
    requests: int = 0
    started: int = 0
    finished: int = 0
    result: Any = None
    next_read_at: float = -inf


class Coalescer:
    """Requests that arrive during a read share the next one, so no result is older than its request.

    Identical reads are common: every watcher of a run refreshes its open panels after the same update.
    """

    def __init__(self) -> None:
        self._queues: dict[Hashable, _Queue] = {}

    async def read[T](self, key: Hashable, read: Callable[[], Awaitable[T]]) -> T:
        queue = self._queues.setdefault(key, _Queue())
        queue.requests += 1
        outdated = queue.started
        try:
            async with queue.lock:
                if queue.finished <= outdated:
                    if queue.requests > 1:
                        await trio.sleep_until(queue.next_read_at)
                    queue.started, started_at = queue.started + 1, trio.current_time()
                    queue.result = await read()
                    queue.finished, queue.next_read_at = queue.started, rest_until(started_at)
                return cast("T", queue.result)
        finally:
            queue.requests -= 1
            if not queue.requests:
                del self._queues[key]


@frozen
class Update:
    """The result of a poll. `message` is sent if `cursor` differs from the stream's."""

    cursor: str
    message: bytes
    has_more: bool = False
    is_last: bool = False


def message(event: str, cursor: str, record: object) -> bytes:
    return b"id: %b\nevent: %b\ndata: %b\n\n" % (cursor.encode(), event.encode(), msgspec.json.encode(record))


Poll = Callable[[RunReader, str], Awaitable[Update]]
"""A function that reads what follows a cursor."""


@define
class _SharedRead:
    lock: trio.Lock = Factory(trio.Lock)
    update: Update | None = None
    started_at: float = -inf
    expires_at: float = -inf

    def recent(self, since: float) -> Update | None:
        return self.update if self.started_at >= since and trio.current_time() < self.expires_at else None


class Watchers:
    """The open streams of an application, and their recent reads."""

    def __init__(self, tick_seconds: float = TICK_SECONDS) -> None:
        self._tick_seconds, self._count = tick_seconds, 0
        self._reads: dict[Hashable, _SharedRead] = {}

    @contextmanager
    def admit(self) -> Iterator[None]:
        if self._count >= MAX_STREAMS:
            raise HttpError(429, "too_many_streams", f"this server already has {MAX_STREAMS} open event streams")
        self._count += 1
        try:
            yield
        finally:
            self._count -= 1
            if not self._count:
                self._reads.clear()

    def next_tick(self) -> float:
        interval = self._tick_seconds * (1 + self._count // STREAMS_PER_TICK)
        return (trio.current_time() // interval + 1) * interval

    async def share(self, key: Hashable, since: float, read: Callable[[], Awaitable[Update]]) -> Update:
        """Return the result of a recent read that started after `since`, or else call `read`.

        If that fails or its client disconnects, the next waiting stream reads instead.
        """
        if key not in self._reads:
            now = trio.current_time()
            self._reads = {k: old for k, old in self._reads.items() if old.expires_at > now or old.lock.locked()}
            self._reads[key] = _SharedRead()
        shared = self._reads[key]
        if (update := shared.recent(since)) is not None:
            return update
        async with shared.lock:
            if (update := shared.recent(since)) is not None:
                return update
            started_at = trio.current_time()
            update = await read()
            if not update.has_more:  # the pages of a backlog would pile up
                shared.update, shared.started_at = update, started_at
                shared.expires_at = max(rest_until(started_at), self.next_tick())
            return update


def event_stream(call: Call, poll: Poll, key: Callable[[str], Hashable], cursor: str = "") -> Stream:
    """Stream the updates after `cursor` or the request's `Last-Event-ID`. Polls with equal keys are shared."""
    messages = _messages(call, poll, key, call.request.headers.get("last-event-id") or cursor)
    return Stream(messages, EVENT_STREAM, {"X-Accel-Buffering": "no"})


async def _messages(call: Call, poll: Poll, key: Callable[[str], Hashable], cursor: str) -> AsyncGenerator[bytes]:
    async def read() -> Update:
        async with call.backend.reading(call.caller) as reader:
            return await poll(reader, cursor)

    watchers, opened_at = call.shared(Watchers), trio.current_time()
    prefix, sent_at = RETRY, opened_at
    with watchers.admit():
        while True:
            update = await watchers.share((call.caller.namespace, key(cursor)), opened_at, read)
            data = prefix + (update.message if update.cursor != cursor else b"") + (END if update.is_last else b"")
            prefix, cursor = b"", update.cursor
            if data or trio.current_time() > sent_at + KEEPALIVE_SECONDS:
                yield data or KEEPALIVE  # noqa: ASYNC119 - closed by its caller
                sent_at = trio.current_time()
            if update.is_last:
                return
            await trio.sleep_until(-inf if update.has_more else watchers.next_tick())
