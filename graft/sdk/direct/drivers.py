"""The ways in which a caller waits for its connection: by blocking its thread, or in its asyncio or Trio loop."""

from __future__ import annotations

import threading
from collections.abc import Hashable
from contextlib import suppress
from typing import TYPE_CHECKING, Final, Protocol

from graft.platform.polling import poll_descriptors
from graft.sdk.waiters import BLOCKING, Waiter, is_trio

if TYPE_CHECKING:
    import asyncio

    import trio

THREADS: Final = "threads"  # the group of blocking callers


class Driver(Protocol):
    """The waits of one call. Each may end early.

    `group` identifies the callers that can rely on each other to read a connection, or is None if there are none.
    """

    group: Hashable

    async def wait_for(self, descriptor: int, is_write: bool, seconds: float) -> None:
        """Wait until a socket is readable, or writable."""

    async def sleep(self, seconds: float) -> None:
        """Wait until `wake` is called."""

    def wake(self) -> None:
        """End a sleep. Only a caller of the same group calls this."""


def driver_for(waiter: Waiter, *, is_nested: bool) -> Driver:
    """Return a driver for a call. `is_nested` is True if it has interrupted another one in its thread."""
    if waiter is BLOCKING:
        # A signal handler can hold up the main thread for any time, and may even wait for the other threads.
        is_alone = is_nested or threading.current_thread() is threading.main_thread()
        return _Blocking(None if is_alone else THREADS)
    return _Trio() if is_trio() else _Asyncio()


def is_abandoned(group: Hashable) -> bool:
    """Return whether a group is an asyncio loop that was closed, so that its unfinished tasks will never continue."""
    is_closed = getattr(group, "is_closed", None)
    return is_closed is not None and bool(is_closed())


class _Blocking:
    """It looks up `threading` late, so that it is cooperative once gevent or eventlet has patched that."""

    def __init__(self, group: Hashable) -> None:
        self.group = group
        self._asleep = threading.Lock()
        self._asleep.acquire()

    async def wait_for(self, descriptor: int, is_write: bool, seconds: float) -> None:
        poll_descriptors([descriptor], seconds, writing=is_write)

    async def sleep(self, seconds: float) -> None:
        self._asleep.acquire(timeout=seconds)

    def wake(self) -> None:
        if self._asleep.locked():
            with suppress(RuntimeError):  # Another thread has just done it.
                self._asleep.release()


class _Asyncio:
    def __init__(self) -> None:
        import asyncio

        self._loop = asyncio.get_running_loop()
        self.group: Hashable = self._loop
        self._woken: asyncio.Future[None] | None = None

    async def wait_for(self, descriptor: int, is_write: bool, seconds: float) -> None:
        loop = self._loop
        add, remove = (loop.add_writer, loop.remove_writer) if is_write else (loop.add_reader, loop.remove_reader)
        add(descriptor, self.wake)
        try:
            await self.sleep(seconds)
        finally:
            if not loop.is_closed():
                remove(descriptor)

    async def sleep(self, seconds: float) -> None:
        self._woken = self._loop.create_future()
        timer = self._loop.call_later(seconds, self.wake)
        try:
            await self._woken
        finally:
            self._woken = None
            timer.cancel()

    def wake(self) -> None:
        if self._woken is not None and not self._woken.done() and not self._loop.is_closed():
            self._woken.set_result(None)


class _Trio:
    def __init__(self) -> None:
        import trio

        self.group: Hashable = trio.lowlevel.current_trio_token()
        self._scope: trio.CancelScope | None = None

    async def wait_for(self, descriptor: int, is_write: bool, seconds: float) -> None:
        import trio

        with trio.move_on_after(seconds) as self._scope:
            await (trio.lowlevel.wait_writable if is_write else trio.lowlevel.wait_readable)(descriptor)

    async def sleep(self, seconds: float) -> None:
        import trio

        with trio.move_on_after(seconds) as self._scope:
            await trio.sleep_forever()

    def wake(self) -> None:
        if self._scope is not None:
            self._scope.cancel()
            self._scope = None
