"""The two ways in which the host waits: by blocking its thread, or in its asyncio or Trio event loop.

Host code is written once, as coroutines that take a `Waiter`. With `BLOCKING` they never suspend, so `complete` runs
them without an event loop, even in a thread that already has one (as in Jupyter).
"""

from __future__ import annotations

import selectors
import socket
import sys
import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from contextlib import suppress
from typing import Final, Protocol, TypeVar

from graft.errors import GraftError

T = TypeVar("T")


class Waiter(Protocol):
    async def ready(self, channel: socket.socket, *, write: bool = False) -> None:
        """Wait until `channel` is readable or writable."""

    async def compute(self, function: Callable[[], T]) -> T:
        """Call a function that may block."""


def complete(coroutine: Awaitable[T]) -> T:
    """Run a coroutine that waits only through `BLOCKING`."""
    try:
        coroutine.__await__().send(None)
    except StopIteration as stop:
        result: T = stop.value
        return result
    except GraftError as error:
        raise error.with_traceback(None) from None  # its message explains it, and the frames are only plumbing
    raise AssertionError("a blocking call was suspended")


class _Blocking:
    async def ready(self, channel: socket.socket, *, write: bool = False) -> None:
        with selectors.DefaultSelector() as selector:
            selector.register(channel, selectors.EVENT_WRITE if write else selectors.EVENT_READ)
            selector.select()

    async def compute(self, function: Callable[[], T]) -> T:
        return function()


class _EventLoop:
    async def ready(self, channel: socket.socket, *, write: bool = False) -> None:
        if _is_trio():
            import trio

            await (trio.lowlevel.wait_writable if write else trio.lowlevel.wait_readable)(channel)
            return
        import asyncio

        loop, event = asyncio.get_running_loop(), asyncio.Event()
        (loop.add_writer if write else loop.add_reader)(channel.fileno(), event.set)
        try:
            await event.wait()
        finally:
            (loop.remove_writer if write else loop.remove_reader)(channel.fileno())

    async def compute(self, function: Callable[[], T]) -> T:
        """Use a temporary thread, because the thread pools of both libraries leave idle threads behind."""
        result: Future[T] = Future()
        ours, theirs = socket.socketpair()

        def work() -> None:
            with theirs, suppress(OSError):
                try:
                    result.set_result(function())
                except BaseException as error:  # noqa: ASYNC103 - raised in the calling task
                    result.set_exception(error)
                theirs.shutdown(socket.SHUT_WR)  # closing is not enough if the host has forked

        with ours:
            thread = threading.Thread(target=work, name="graft", daemon=True)
            thread.start()
            await self.ready(ours)
            thread.join()
        return result.result()


def _is_trio() -> bool:
    """Return whether the caller is a Trio task. An asyncio task may be running inside one, under trio-asyncio."""
    with suppress(KeyError, AttributeError, RuntimeError):
        return sys.modules["asyncio"].current_task() is None
    return True


BLOCKING: Final[Waiter] = _Blocking()
EVENT_LOOP: Final[Waiter] = _EventLoop()
