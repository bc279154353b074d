"""A Trio loop with virtual time, in which threads take turns, so that a seed always gives the same history."""

from __future__ import annotations

import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from queue import SimpleQueue
from random import Random
from typing import Any

import outcome
import pytest
import trio
from trio._core import _run
from trio._core._thread_cache import ThreadCache
from trio.testing import MockClock

from graft.platform.system import SystemClock, SystemEntropy
from graft.worker.python.flow_thread import Deliver, FlowThread
from graft.worker.python.invocation import WrappedFunction
from graft.worker.python.loop_calls import Call

POLL_SECONDS = 0.5
EPOCH_MS = 1_800_000_000_000
STEP_THREAD = "graft step"  # the name of the thread of a `def` task

_local = threading.local()
_clock = MockClock()
_call_soon = FlowThread.call_soon


class LoopEnded(BaseException):
    """The end of a thread that was still asleep when its loop finished."""


def now() -> float:
    """Return the virtual time. Any thread may call this."""
    return _clock.current_time()


def sleep(seconds: float) -> None:
    """Block the thread of a `def` task for a virtual time."""
    _local.thread.sleep(seconds)


class TurnTakingThread:
    """A real thread that runs only while the loop waits for it."""

    def __init__(self, job: Callable[[], None]) -> None:
        self._job = job
        self._may_run = threading.Semaphore(0)
        self._has_paused = threading.Semaphore(0)
        self._sleep_seconds: float | None = None  # None once it has finished
        self._is_ending = False

    async def run(self) -> None:
        threading.Thread(target=self._main, daemon=True).start()
        self._has_paused.acquire()
        while self._sleep_seconds is not None:
            try:
                await trio.sleep(self._sleep_seconds)
            except trio.Cancelled:
                self._is_ending = True
                raise
            finally:
                self._may_run.release()
                self._has_paused.acquire()

    def sleep(self, seconds: float) -> None:
        self._sleep_seconds = seconds
        self._has_paused.release()
        self._may_run.acquire()
        if self._is_ending:
            raise LoopEnded

    def _main(self) -> None:
        _local.thread = self
        try:
            self._job()
        finally:
            self._sleep_seconds = None
            self._has_paused.release()


def _start_thread_soon[T](
    _: ThreadCache, function: Callable[[], T], deliver: Callable[[outcome.Outcome[T]], object], name: str | None = None
) -> None:
    """Run a task in a thread that takes turns. Graft's own jobs never wait for the loop, so they run at once."""

    def job() -> None:
        deliver(outcome.capture(function))

    if name == STEP_THREAD:
        trio.lowlevel.spawn_system_task(TurnTakingThread(job).run)
    else:
        job()


def _call_in_turn[T](thread: FlowThread, function: Callable[[], T], deliver: Deliver) -> None:
    """Run the code of an async flow on its thread while the loop waits."""
    results = SimpleQueue[outcome.Outcome[T]]()
    _call_soon(thread, function, results.put)
    deliver(results.get())


def _block(call: Call, unless: Future[Any] | None) -> None:
    """Wait in a task's thread for a call on the loop."""
    while not (call.is_finished or (unless is not None and unless.done())):
        sleep(POLL_SECONDS)


def run_in_virtual_time(seed: int, main: Callable[[], Awaitable[Any]]) -> None:
    """Run `main`, with Graft's clock, its entropy and Trio's scheduler all determined by `seed`."""
    global _clock
    _clock = MockClock(autojump_threshold=0)
    entropy = Random(seed)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(ThreadCache, "start_thread_soon", _start_thread_soon)
        patch.setattr(FlowThread, "call_soon", _call_in_turn)
        patch.setattr(WrappedFunction.__init__, "__defaults__", (_block,))
        patch.setattr(_run, "_ALLOW_DETERMINISTIC_SCHEDULING", True)
        patch.setattr(_run, "_r", Random(seed))
        patch.setattr(SystemClock, "monotonic", lambda _: now())
        patch.setattr(SystemClock, "boottime", lambda _: now())
        patch.setattr(SystemClock, "wall", lambda _: EPOCH_MS + int(1000 * now()))
        patch.setattr(SystemEntropy, "u64", lambda _: entropy.getrandbits(64))
        trio.run(main, clock=_clock)
