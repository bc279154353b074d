"""Simulated threads and disk latency.

A thread's function runs atomically, and its result is delivered later. A disk write lands when its latency has elapsed;
after an earlier crash it may or may not be present.
"""

from __future__ import annotations

from collections.abc import Callable
from contextvars import copy_context
from functools import partial
from typing import Any, Final

import outcome
import trio

from graft.interfaces import WriteBatch
from graft.sim.heap import MICRO, Heap
from graft.sim.rng import SplitMix

START_US: Final = 60  # mean thread start latency
MAX_START_US: Final = 50 * START_US
LONGEST_US: Final = 5_000_000  # maximum write latency; more would look like a hung cluster


class _Job:
    """A thread's total blocking time, and the callbacks to run when it has elapsed."""

    def __init__(self) -> None:
        self.us = 0
        self.landing: list[Callable[[], None]] = []


class SimulatedThreads:
    """Replacements for Trio's `start_thread_soon` and `to_thread.run_sync`."""

    def __init__(self, heap: Heap, rng: SplitMix) -> None:
        self._heap, self._rng = heap, rng
        self._job: _Job | None = None  # the running job

    @property
    def waited_seconds(self) -> float:
        """The time for which the current simulated thread has blocked."""
        return 0.0 if self._job is None else self._job.us / MICRO

    def wait(self, us: int, then: Callable[[], None]) -> bool:
        """Block the current thread for `us`, then call `then`. Return False if not in a thread."""
        if self._job is None:
            return False
        self._job.us += us
        self._job.landing.append(then)
        return True

    def start_soon[T](
        self, call: Callable[[], T], deliver: Callable[[outcome.Outcome[T]], object], name: str | None = None
    ) -> None:
        previous, self._job = self._job, _Job()
        job = self._job
        try:
            result = outcome.capture(call)
        finally:
            self._job = previous
        self._heap.after(job.us, self._end, job, partial(deliver, result))

    @staticmethod
    def _end(job: _Job, deliver: Callable[[], object]) -> None:
        for land in job.landing:
            land()
        deliver()

    async def run_sync[T](
        self,
        call: Callable[..., T],
        *args: Any,
        thread_name: str | None = None,
        abandon_on_cancel: bool = False,
        limiter: Any = None,
    ) -> T:
        await trio.lowlevel.checkpoint_if_cancelled()
        borrower = object()
        if limiter is not None:
            await limiter.acquire_on_behalf_of(borrower)
        results: list[outcome.Outcome[T]] = []
        finished = trio.Event()

        def deliver(result: outcome.Outcome[T]) -> None:
            results.append(result)
            finished.set()
            if limiter is not None:
                limiter.release_on_behalf_of(borrower)

        work = partial(self.start_soon, partial(copy_context().run, call, *args), deliver)
        self._heap.after(self._rng.exponential(START_US), work)
        with trio.CancelScope(shield=not abandon_on_cancel):
            await finished.wait()
        result: T = results[0].unwrap()
        return result


class SlowDisk:
    """A `SimulatedStore.disk` with a mean latency of `mean_us + slow_us`.

    A slow write outside a thread blocks the whole process.
    """

    def __init__(
        self,
        threads: SimulatedThreads,
        rng: SplitMix,
        mean_us: int,
        written: Callable[[WriteBatch], None],
        block_process: Callable[[int], None] = lambda us: None,
    ) -> None:
        self._threads, self._rng, self._mean_us, self._written = threads, rng, mean_us, written
        self._block_process, self.slow_us = block_process, 0
        self._in_flight: dict[int, Callable[[], None]] = {}
        self._number = 0

    def take(self, batch: WriteBatch, write: Callable[[], None]) -> None:
        self._number = number = self._number + 1
        self._in_flight[number] = write

        def land() -> None:
            if self._in_flight.pop(number, None) is not None:  # otherwise it crashed first
                write()
                self._written(batch)

        us = min(LONGEST_US, self._rng.exponential(self._mean_us + self.slow_us))
        if not self._threads.wait(us, land):
            land()
            if self.slow_us:
                self._block_process(us)

    def crash(self) -> None:
        """Complete or drop each in-flight write at random."""
        for write in self._in_flight.values():
            if self._rng.chance(500):
                write()
        self._in_flight.clear()
