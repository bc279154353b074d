"""Stopping the threads of a step, so that none acts beside the step's retry or undo.

Python cannot kill a thread, but it can raise an exception in one as soon as that runs bytecode again. Waiting for the
thread was rejected, because a retry has to get past a call that hangs for ever.
"""

from __future__ import annotations

import threading
from collections.abc import Callable


class StepThreads:
    """The threads that run code of one attempt."""

    def __init__(self) -> None:
        # A thread goes back to its pool, and then runs other steps. With the lock, `stop` cannot raise in one that has
        # left `call`.
        self._lock = threading.Lock()
        self._thread_ids: set[int] = set()
        self._is_stopped = False

    @property
    def is_running(self) -> bool:
        return bool(self._thread_ids)

    def call[T](self, function: Callable[[], T]) -> T:
        """Call `function` in this thread, which `stop` can interrupt meanwhile."""
        thread_id = threading.get_ident()
        try:
            with self._lock:
                if self._is_stopped:
                    raise SystemExit
                self._thread_ids.add(thread_id)
            return function()
        finally:
            with self._lock:
                self._thread_ids.discard(thread_id)

    def stop(self) -> bool:
        """Raise SystemExit in the threads, and return whether there are any. Call this only once."""
        from graft.async_flows.interpreter import raise_in_thread  # lazy: it imports asyncio

        with self._lock:
            self._is_stopped = True
            for thread_id in self._thread_ids:
                raise_in_thread(thread_id, SystemExit)
            return self.is_running
