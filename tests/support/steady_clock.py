"""A Trio clock that does not count the time that a slow or stalled machine loses.

Members, servers and clients that share a test's event loop race each other's timeouts: elections, leases, keepalives
and deadlines. `autojump_clock` removes those races only if nothing but timers is pending, since it also jumps while a
thread or a process works. This clock instead follows real time while the loop is idle. Computing, waiting for one of
Trio's threads or that of an async flow, and being stalled each count as at most one tick.

Waiting for another process counts in full, so the clock does not help a test whose members are processes.

Importing the `steady_clock` fixture into a module or a `conftest.py` applies it to all async tests there that request
no other clock.
"""

from __future__ import annotations

import math
import time

import pytest
import trio
from trio._core._thread_cache import ThreadCache

from graft.worker.python.flow_thread import FlowThread

TICK_SECONDS = 0.001
SLICE_SECONDS = 0.02  # the longest wait for I/O, and so the most that a stall can count for


class SteadyClock(trio.abc.Clock, trio.abc.Instrument):
    """The clock.

    Attributes:
        skips_idle_time: Jump to the next deadline when idle. This is safe only if no other process is involved.
        max_busy_seconds: The most that the work of one tick counts for. Raise it if the loop is never idle.
    """

    def __init__(self) -> None:
        self.skips_idle_time, self.max_busy_seconds = False, TICK_SECONDS
        self.thread_jobs: set[object] = set()
        self._now, self._measured_at = 1000.0, time.monotonic()
        self._is_idle = False  # no task has run since the latest wait started
        self._waits_for_threads = False  # a thread was working when the latest wait started

    def start_clock(self) -> None:
        trio.lowlevel.add_instrument(self)

    def current_time(self) -> float:
        return self._now

    def deadline_to_sleep_time(self, deadline: float) -> float:
        remaining = deadline - self._now
        if remaining <= 0:
            return 0
        if self._is_idle and self.thread_jobs:
            return SLICE_SECONDS  # counts as one tick, so that a thread that blocks forever does not stop the clock
        if not self._is_idle or self._waits_for_threads:
            return min(remaining, TICK_SECONDS)  # a response may already be waiting
        if self.skips_idle_time and deadline < math.inf:
            self._now = deadline
            return 0
        return min(remaining, SLICE_SECONDS)

    def before_task_step(self, task: trio.lowlevel.Task) -> None:
        self._is_idle = False

    def before_io_wait(self, timeout: float) -> None:
        self._advance(self.max_busy_seconds)
        self._is_idle, self._waits_for_threads = True, bool(self.thread_jobs)

    def after_io_wait(self, timeout: float) -> None:
        self._advance(min(timeout, TICK_SECONDS) if self._waits_for_threads else timeout)

    def _advance(self, max_seconds: float) -> None:
        before, self._measured_at = self._measured_at, time.monotonic()
        self._now += min(self._measured_at - before, max_seconds)


@pytest.fixture(autouse=True)
def steady_clock(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> SteadyClock:
    steady = SteadyClock()

    def run(test, *, clock, instruments):
        return trio.run(test, clock=clock or steady, instruments=instruments)

    def tracked(start):  # Trio has no public hook for this
        def start_tracked_job(owner, function, deliver, *name):
            def deliver_and_finish(result):
                try:
                    deliver(result)
                finally:
                    steady.thread_jobs.discard(job)

            steady.thread_jobs.add(job := object())
            try:
                start(owner, function, deliver_and_finish, *name)
            except RuntimeError:
                steady.thread_jobs.discard(job)
                raise

        return start_tracked_job

    if request.node.get_closest_marker("trio"):
        request.node.add_marker(pytest.mark.trio(run=run), append=False)
        monkeypatch.setattr(ThreadCache, "start_thread_soon", tracked(ThreadCache.start_thread_soon))
        monkeypatch.setattr(FlowThread, "call_soon", tracked(FlowThread.call_soon))
    return steady
