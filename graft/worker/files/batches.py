"""Short, blocking checks of files that run in batches, such as the cache lookups of a map's items.

Threads that run next to the event loop exchange the GIL with it at every system call, which doubles the cost of both.
Running the checks on the loop would let a hung file system stop it. So they take *turns*: one thread works through the
queue while the loop waits for it, but never for longer than `TURN_SECONDS`. A check that is still running then keeps
that thread, and the next turn starts another.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from contextvars import copy_context
from functools import partial
from typing import Any, Final

import outcome
import trio

from graft.worker.files.access import AbandonFlag

TURN_SECONDS: Final = 0.02


class _Check:
    def __init__(self, work: Callable[[], Any]) -> None:
        self.work = partial(copy_context().run, work)
        self.is_done = trio.Event()
        self.result: outcome.Outcome[Any] | None = None


class _Turn:
    """One thread's work on the queue. The loop uses the queue only between turns, and the thread only in its own."""

    def __init__(self, queue: deque[_Check]) -> None:
        self._queue = queue
        self._token = trio.lowlevel.current_trio_token()
        self._lock = threading.Lock()
        self._is_over = False
        self._is_drained = threading.Event()
        self._finished: list[_Check] = []

    def take(self) -> None:
        """Run checks, and wake the tasks of those that finish in time. The first one always leaves the queue."""
        first = self._queue.popleft()
        try:
            trio.lowlevel.start_thread_soon(partial(self._work, first), lambda _: None)
        except RuntimeError as error:  # The system has no thread left.
            first.result = outcome.Error(error)
            self._finished.append(first)
        else:
            self._is_drained.wait(TURN_SECONDS)
        with self._lock:
            self._is_over = True
        for check in self._finished:
            check.is_done.set()

    def _work(self, check: _Check) -> None:
        while True:
            check.result = outcome.capture(check.work)
            with self._lock:
                if self._is_over:
                    break
                self._finished.append(check)
                if not self._queue:
                    self._is_drained.set()
                    return
                check = self._queue.popleft()
        with suppress(trio.RunFinishedError):
            self._token.run_sync_soon(check.is_done.set)


_queues: Final = trio.lowlevel.RunVar[deque[_Check] | None]("checks", default=None)


def _take_turn(queue: deque[_Check]) -> None:
    _Turn(queue).take()
    if queue:
        _schedule_turn(queue)


def _schedule_turn(queue: deque[_Check]) -> None:
    # The other tasks that are ready run first, and add their checks. Invariant: a queue that is not empty has a turn.
    with suppress(trio.RunFinishedError):
        trio.lowlevel.current_trio_token().run_sync_soon(_take_turn, queue)


async def in_batch[T](work: Callable[[], T], abandoned: AbandonFlag) -> T:
    """Do as `in_thread` does, for work that usually takes about a millisecond. It must not wait for the loop."""
    try:
        await trio.lowlevel.checkpoint_if_cancelled()
        check = _Check(work)
        queue = _queues.get()
        if not queue:
            queue = deque()
            _queues.set(queue)
            _schedule_turn(queue)
        queue.append(check)
        await check.is_done.wait()
    except BaseException:
        abandoned.is_set = True
        raise
    assert check.result is not None, "a check is done only after it has run"
    result: T = check.result.unwrap()
    return result
