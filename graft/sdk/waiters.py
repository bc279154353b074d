"""The two ways in which the caller waits: by blocking its thread, or in its asyncio or Trio event loop.

The library is written once, as coroutines that take a `Waiter`. With `BLOCKING` they never suspend, so `complete` runs
them without an event loop, even in a thread that already has one (as in Jupyter).
"""

from __future__ import annotations

import math
import os
import queue
import sys
import threading
from collections import deque
from collections.abc import Awaitable, Callable, Hashable
from concurrent.futures import Future
from contextlib import suppress
from types import NoneType
from typing import Any, Final, NamedTuple, Protocol

from graft.errors import GraftError
from graft.programs.exceptions import RunFailed
from graft.utilities.coroutines import run_sync

MAX_COMPUTATIONS: Final = 16  # at a time, because each may open files or start a compiler
MAX_SMALL_PARTS: Final = 100
MAX_SMALL_TEXT: Final = 10_000  # characters


class Mailbox(NamedTuple):
    """An unbounded queue that any thread can fill, and that its creator reads."""

    put: Callable[[Any], object]
    get: Callable[[], Awaitable[Any]]


class Waiter(Protocol):
    def mailbox(self) -> Mailbox:
        """Return a new mailbox for the calling thread or task."""

    async def compute[T](self, function: Callable[[], T]) -> T:
        """Call a function that may block."""

    async def share[T](self, key: Hashable, function: Callable[[], Awaitable[T]]) -> T:
        """Await a function, or take the result of a call with the same key that starts after this one."""


def is_small_json(value: Any) -> bool:
    """Return whether a value is plain JSON data that is cheaper to convert in place than with `Waiter.compute`."""
    parts = [value]
    for part in parts:
        cls = type(part)
        if cls in (list, dict):
            if len(parts) + len(part) > MAX_SMALL_PARTS:
                return False
            parts += [*part, *part.values()] if cls is dict else part
        elif cls is str:
            if len(part) > MAX_SMALL_TEXT:
                return False
        elif cls not in (NoneType, bool, int, float):
            return False
    return True


def complete[T](coroutine: Awaitable[T]) -> T:
    """Run a coroutine that waits only through `BLOCKING`, and raise Graft's errors without their frames."""
    try:
        return run_sync(coroutine)
    except GraftError as error:
        # Its message explains it, and the frames are only plumbing. The cause of a failed run is the user's exception.
        cause = error.__cause__ if isinstance(error, RunFailed) else None
        raise error.with_traceback(None) from cause


class _Blocking:
    def __init__(self) -> None:
        self.reset()

    def __reduce__(self) -> str:
        """Pickle the only instance by name, so that handles can be pickled."""
        return "BLOCKING"

    def reset(self) -> None:
        self._slots = threading.Semaphore(MAX_COMPUTATIONS)

    def mailbox(self) -> Mailbox:
        messages: queue.SimpleQueue[Any] = queue.SimpleQueue()

        async def get() -> Any:
            return messages.get()

        return Mailbox(messages.put, get)

    async def compute[T](self, function: Callable[[], T]) -> T:
        with self._slots:
            return function()

    async def share[T](self, key: Hashable, function: Callable[[], Awaitable[T]]) -> T:
        """Share nothing, because the function runs in the caller's thread and may depend on it."""
        return await function()


class _EventLoop:
    def __init__(self) -> None:
        self.reset()

    def __reduce__(self) -> str:
        """Pickle the only instance by name, so that handles can be pickled."""
        return "EVENT_LOOP"

    def reset(self) -> None:
        self._lock, self._threads = threading.Lock(), 0
        self._jobs: deque[tuple[Callable[[], Any], Future[Any], Mailbox]] = deque()
        self._shared: dict[Hashable, Future[Any]] = {}  # the calls that have yet to start, by event loop and key

    def mailbox(self) -> Mailbox:
        schedule: Callable[..., object]
        if is_trio():
            import trio

            send, receive = trio.open_memory_channel[Any](math.inf)
            schedule = trio.lowlevel.current_trio_token().run_sync_soon
            local = Mailbox(send.send_nowait, receive.receive)
        else:
            import asyncio

            messages: asyncio.Queue[Any] = asyncio.Queue()
            schedule = asyncio.get_running_loop().call_soon_threadsafe
            local = Mailbox(messages.put_nowait, messages.get)

        def put(message: object) -> None:
            with suppress(RuntimeError):  # the loop has closed
                schedule(local.put, message)

        return Mailbox(put, local.get)

    async def compute[T](self, function: Callable[[], T]) -> T:
        """Use temporary threads, because the thread pools of both libraries leave idle threads behind."""
        result: Future[T] = Future()
        mailbox = self.mailbox()
        with self._lock:
            self._jobs.append((function, result, mailbox))
            if self._threads < MAX_COMPUTATIONS:
                threading.Thread(target=self._work, name="graft", daemon=True).start()
                self._threads += 1
        try:
            if exiting := await mailbox.get():
                exiting.join()
        finally:
            result.cancel()
        return result.result()

    async def share[T](self, key: Hashable, function: Callable[[], Awaitable[T]]) -> T:
        """Share a call among the tasks that are ready at the same time. If it fails, each makes its own."""
        loop: object
        if is_trio():
            import trio

            loop = trio.lowlevel.current_trio_token()
            sleep = trio.sleep
        else:
            import asyncio

            loop = asyncio.get_running_loop()
            sleep = asyncio.sleep  # type: ignore[assignment]

        shared: Future[T] | None = self._shared.get((loop, key))
        if shared is not None:
            mailbox = self.mailbox()
            shared.add_done_callback(mailbox.put)
            await mailbox.get()
            return await function() if shared.cancelled() else shared.result()

        shared = self._shared[loop, key] = Future()
        try:
            try:
                await sleep(0)
            finally:
                self._shared.pop((loop, key), None)
            shared.set_result(await function())
        finally:
            shared.cancel()  # This has no effect if there is a result.
        return shared.result()

    def _work(self) -> None:
        job = self._next_job()
        while job:
            function, result, mailbox = job
            if result.set_running_or_notify_cancel():
                try:
                    result.set_result(function())
                except BaseException as error:  # noqa: ASYNC103 - raised in the calling task
                    result.set_exception(error)
            job = self._next_job()
            mailbox.put(None if job else threading.current_thread())

    def _next_job(self) -> tuple[Callable[[], Any], Future[Any], Mailbox] | None:
        with self._lock:
            if self._jobs:
                return self._jobs.popleft()
            self._threads -= 1
            return None


def is_trio() -> bool:
    """Return whether the caller is a Trio task. An asyncio task may be running inside one, under trio-asyncio."""
    with suppress(KeyError, AttributeError, RuntimeError):
        return sys.modules["asyncio"].current_task() is None
    return True


BLOCKING: Final = _Blocking()
EVENT_LOOP: Final = _EventLoop()
os.register_at_fork(after_in_child=BLOCKING.reset)
os.register_at_fork(after_in_child=EVENT_LOOP.reset)
