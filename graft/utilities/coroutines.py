"""Running of coroutines without an event loop, so that synchronous and async callers can share one implementation."""

from __future__ import annotations

from collections.abc import Awaitable


class Suspended(AssertionError):
    """A coroutine has waited for an event loop, although it runs without one."""


def run_sync[T](awaitable: Awaitable[T]) -> T:
    """Return the result of an awaitable that never suspends. Raises Suspended if it does."""
    try:
        awaitable.__await__().send(None)
    except StopIteration as stop:
        result: T = stop.value
        return result
    raise Suspended(f"{awaitable} has suspended without an event loop")
