"""Coalescing of identical reads. Every watcher of a run refreshes its open panels after the same update."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Hashable
from math import inf
from typing import Any, Final, TypeVar, cast

import trio
from attrs import Factory, define

T = TypeVar("T")

REST_FACTOR: Final = 10
MAX_REST_SECONDS: Final = 3.0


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
    """Requests that arrive during a read share the next one, so no result is older than its request."""

    def __init__(self) -> None:
        self._queues: dict[Hashable, _Queue] = {}

    async def read(self, key: Hashable, read: Callable[[], Awaitable[T]]) -> T:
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
