"""The thread of an async flow's coroutine.

Libraries keep state in `threading.local` across an `await`, so a coroutine must not move between threads. It does not
share one either. Runs would then overwrite each other's state, depending on the load, and a function that never yields
would block the others. A new thread also has no such state, so a replay starts from the same one as the first
execution. The cache of coroutines bounds the number of threads (`graft.worker.kinds.async_flows`).

Swapping the thread-local state of a shared thread was rejected, because CPython has no interface for it.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from contextlib import suppress
from contextvars import Context
from functools import partial
from queue import SimpleQueue
from typing import Any

import outcome
import trio

Deliver = Callable[["outcome.Outcome[Any]"], None]


class FlowThread:
    """A thread that calls functions in order. It starts with the first one, and runs until `stop`."""

    def __init__(self) -> None:
        self.is_stopped = False
        self._is_started = False
        self._jobs = SimpleQueue[tuple[Callable[[], Any], Deliver] | None]()

    def call_soon(self, function: Callable[[], Any], deliver: Deliver) -> None:
        """Queue a call, whose outcome the thread passes to `deliver`. Raises RuntimeError if it cannot start."""
        assert not self.is_stopped, "the call would never be made"
        # A new thread that finds its call waiting saves two thread switches.
        self._jobs.put((function, deliver))
        if not self._is_started:
            thread = threading.Thread(target=self._run, name="graft flow", daemon=True)
            try:
                # The empty context keeps the thread from belonging to the attempt that happens to start it.
                Context().run(thread.start)
            except RuntimeError:
                self._jobs.get_nowait()
                raise
            self._is_started = True

    def stop(self) -> None:
        """Let the thread exit after the calls that are queued."""
        self.is_stopped = True
        self._jobs.put(None)

    def _run(self) -> None:
        while True:
            # An exception that is sent to interrupt a function can arrive just after it has returned.
            with suppress(BaseException):
                if not self._run_next():
                    return

    def _run_next(self) -> bool:
        """Wait for a call and make it. Return False if the thread should exit."""
        job = self._jobs.get()
        if job is None:
            return False
        function, deliver = job
        deliver(outcome.capture(function))
        return True


class ThreadCall[T]:
    """A call that Trio has queued on a thread. Raises RuntimeError if the thread cannot start."""

    def __init__(self, thread: FlowThread, function: Callable[[], T]) -> None:
        self.is_done = False
        self._outcomes: list[outcome.Outcome[T]] = []
        # The thread releases this lock once the call is done.
        self._pending = threading.Lock()
        self._pending.acquire()
        # Set by `wait`. Until then the thread has no need to wake Trio's loop, which is the expensive part.
        self._wake: Callable[[], object] | None = None
        thread.call_soon(function, self._deliver)

    def _deliver(self, result: outcome.Outcome[T]) -> None:
        self._outcomes.append(result)
        self.is_done = True
        self._pending.release()
        if self._wake is not None:
            with suppress(trio.RunFinishedError):
                self._wake()

    def block(self, seconds: float) -> bool:
        """Block Trio's thread for up to `seconds`, and return whether the call is done. Call this at most once."""
        return self._pending.acquire(timeout=seconds)

    async def wait(self) -> None:
        """Wait until the call is done. Only one task may wait at a time."""
        done = trio.Event()
        self._wake = partial(trio.lowlevel.current_trio_token().run_sync_soon, done.set)
        # The thread sets `is_done` before it reads `_wake`, so at least one side sees the other's write.
        if self.is_done:
            done.set()
        await done.wait()

    def result(self) -> T:
        """Return the function's result, or raise its exception."""
        return self._outcomes.pop().unwrap()
