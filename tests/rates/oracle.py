"""The two promises of a rate, checked against what the callee and the operator have seen. It imports nothing of Graft.

* No window has more starts than the rate allows, plus a second's quota for each process that has stalled.
* No key idles while it has work that could start.
"""

from __future__ import annotations

import math
from bisect import bisect_right
from collections import defaultdict
from itertools import combinations
from typing import Final, NamedTuple

from attrs import Factory, define

BACKOFF_SECONDS: Final = 1
JITTER_SECONDS: Final = 0.16  # between the latencies of two starts
TICK_SECONDS: Final = 0.25
DELAY_SECONDS: Final = 0.5  # for work that can start to reach the callee


class Span(NamedTuple):
    start: float
    end: float

    def overlaps(self, start: float, end: float) -> bool:
        return self.start <= end and start <= self.end


class RateSpan(NamedTuple):
    """A rate, in starts per second, and when it may have applied. The spans of a change overlap."""

    rate: float
    span: Span


@define
class Job:
    """A run that starts one thing under a key: a step, itself or a sub-flow."""

    key: str
    queue: str = "default"
    counts_runs: bool = False  # Its start is that of a run or a sub-flow, which no worker can delay.
    needs_function: bool = False  # It reaches its key only after an async flow has run.
    is_rejectable: bool = False  # Its retries are exempt.
    accepted_at: float = math.inf
    starts: list[float] = Factory(list)
    failed_at: dict[int, float] = Factory(dict)  # by the number of the start, from 1
    pauses: list[Span] = Factory(list)

    def waits_at(self, time: float) -> bool:
        started = bisect_right(self.starts, time)
        if not started:
            return self.accepted_at <= time
        return self.failed_at.get(started, math.inf) + BACKOFF_SECONDS <= time and started < len(self.starts)


@define
class Oracle:
    jobs: dict[str, Job] = Factory(dict)
    rates: dict[str, list[RateSpan]] = Factory(dict)  # by key
    queue_pauses: dict[str, list[Span]] = Factory(lambda: defaultdict(list))
    stalls: list[Span] = Factory(list)  # of a worker or the member, until the backlog has reached the callee
    outages: list[Span] = Factory(list)  # nothing needs to start, such as while no healthy worker is connected
    stuck_functions: list[Span] = Factory(list)  # an async flow may be held up on a stalled worker

    def check(self) -> None:
        for key in self.rates:
            jobs = [job for job in self.jobs.values() if job.key == key]
            starts = sorted(time for job in jobs for time in (job.starts[:1] if job.is_rejectable else job.starts))
            self._check_windows(key, starts, may_stall=not any(job.counts_runs for job in jobs))
            self._check_progress(key, starts, [job for job in jobs if not job.is_rejectable])

    def _rates(self, key: str, start: float, end: float) -> list[float]:
        return [rate for rate, span in self.rates[key] if span.overlaps(start, end)]

    def _unconfirmed(self, key: str, start: float, end: float) -> int:
        """Return how many starts the processes that stalled within a window may have held."""
        stalls = (stall for stall in self.stalls if stall.overlaps(start, end))
        return sum(max(1, int(max(self._rates(key, *stall)))) for stall in stalls)

    def _check_windows(self, key: str, starts: list[float], *, may_stall: bool) -> None:
        for (first, start), (last, end) in combinations(enumerate(starts), 2):
            rate = max(self._rates(key, start, end))
            allowed = 1 + rate * (end - start + JITTER_SECONDS) + may_stall * self._unconfirmed(key, start, end)
            count = last - first + 1
            assert count <= allowed, f"{key} has {count} starts from {start:.2f} to {end:.2f} s, at {rate:g}/s"

    def _check_progress(self, key: str, starts: list[float], jobs: list[Job]) -> None:
        idle_since = 0.0
        for tick in range(math.ceil(max(starts, default=0) / TICK_SECONDS)):
            time = tick * TICK_SECONDS
            held = self._unconfirmed(key, time, time)
            if sum(self._could_start(job, time) for job in jobs) <= held:
                idle_since = time + TICK_SECONDS
                continue
            started = bisect_right(starts, time)
            since = max(idle_since, starts[started - 1] if started else 0)
            interval = 1 / min(self._rates(key, since, time), default=math.inf)
            # The starts that a stalled worker holds have used their intervals.
            allowed = DELAY_SECONDS + interval * (1 + self._unconfirmed(key, since, time))
            assert time - since <= allowed, f"{key} idles from {since:.2f} to {time:.2f} s"

    def _could_start(self, job: Job, time: float) -> bool:
        obstacles = [*job.pauses, *self.outages]
        if not job.counts_runs:
            obstacles += self.queue_pauses[job.queue]
        if job.needs_function:
            obstacles += self.stuck_functions
        return job.waits_at(time) and not any(span.overlaps(time, time) for span in obstacles)
