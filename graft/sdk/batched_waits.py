"""Waits for runs that share calls of `wait_many`.

A call cannot be extended once it is sent. So new waits get a call together, and the waits that a call leaves unanswered
join the next one. Calls time out at common instants, which merges the waits for slow runs.

This only spares short runs their requests. A wait ends without an outcome if its run takes long, or if a call fails.
The caller then uses the methods for single runs, which report any error.
"""

from __future__ import annotations

import copy
import math
from collections import deque
from typing import Final

import trio
from attrs import Factory, define

from graft.api.protocol import Service
from graft.api.runs import MAX_AWAITED_RUNS, RunOutcome
from graft.errors import GraftError

MAX_WAIT_SECONDS: Final = 30.0
BACKOFF_SECONDS: Final = 60.0  # without calls, after one has failed
LONG_CALL_SECONDS: Final = 1.0
SHORT_CALL_SECONDS: Final = 0.1
MAX_LONG_CALLS: Final = 8

# The pause after sending a call, in which the next batch gathers. It bounds the time that a member spends on
# examining unfinished runs, and the number of calls in progress, and is negligible for a single run.
PAUSE_PER_RUN_SECONDS: Final = 0.0002
PAUSE_PER_CALL_SECONDS: Final = 0.001


@define(eq=False)
class _Wait:
    run_id: str
    for_log: bool
    done: trio.Event = Factory(trio.Event)
    outcome: RunOutcome | None = None


class BatchedWaits:
    """The batched waits for the runs of one service. Their calls run in `nursery`."""

    def __init__(self, service: Service, nursery: trio.Nursery) -> None:
        self._service = service
        self._nursery = nursery
        self._queue: deque[_Wait] = deque()
        self._calls = 0
        self._is_sending = False
        self._paused_until = -math.inf
        self._failed_at = -math.inf

    async def wait(self, run_id: str, *, for_log: bool = False) -> RunOutcome | None:
        """Return the outcome of a run once it has finished or, with `for_log`, may have a log. Or give up: None."""
        if trio.current_time() < self._failed_at + BACKOFF_SECONDS:
            return None
        wait = _Wait(run_id, for_log)
        self._queue.appendleft(wait)  # Many slow runs must not delay a quick one.
        self._start_sending()
        try:
            with trio.move_on_after(MAX_WAIT_SECONDS):
                await wait.done.wait()
        finally:
            wait.done.set()
        return wait.outcome

    def _start_sending(self) -> None:
        if self._queue and not self._is_sending:
            self._is_sending = True
            self._nursery.start_soon(self._send_batch)

    async def _send_batch(self) -> None:
        if trio.current_time() < self._paused_until:
            await trio.sleep_until(self._paused_until)
        waits = [self._queue.popleft() for _ in range(min(len(self._queue), MAX_AWAITED_RUNS))]
        self._is_sending = False
        self._start_sending()
        if waits := [wait for wait in waits if not wait.done.is_set()]:
            pause = max(len(waits) * PAUSE_PER_RUN_SECONDS, self._calls * PAUSE_PER_CALL_SECONDS)
            self._paused_until = trio.current_time() + pause
            await self._call(waits)

    async def _call(self, waits: list[_Wait]) -> None:
        self._calls += 1
        period = LONG_CALL_SECONDS if self._calls <= MAX_LONG_CALLS else SHORT_CALL_SECONDS
        try:
            outcomes = await self._service.wait_many(
                [wait.run_id for wait in waits if not wait.for_log],
                period - trio.current_time() % period,
                log_run_ids=[wait.run_id for wait in waits if wait.for_log],
            )
        except GraftError:
            self._failed_at = trio.current_time()
            for wait in waits:
                wait.done.set()
            return
        finally:
            self._calls -= 1
        by_run = {outcome.run_id: outcome for outcome in outcomes}
        delivered: set[str] = set()
        for wait in waits:
            outcome = by_run.get(wait.run_id)
            if outcome is not None and (outcome.is_finished or wait.for_log):
                wait.outcome = outcome
                # Each caller may change its result. A wait for the log does not read that.
                if not wait.for_log:
                    if wait.run_id in delivered:
                        wait.outcome = copy.deepcopy(outcome)
                    delivered.add(wait.run_id)
                wait.done.set()
            else:
                self._queue.append(wait)
        self._start_sending()
