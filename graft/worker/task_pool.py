"""The Trio tasks that attempts run in. A task that has finished one takes the next that waits.

Each job that waits for anything still has a task to itself: the pool has no size. But a thousand jobs that return at
once share a few, and a task costs as much as a tenth of such a step (decision 26). A job that the end of another one
adds begins at once in the same task, which saves a turn of the loop.

Some tasks wait for later jobs, so the nursery ends only when it is cancelled.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Callable
from contextvars import Context
from operator import is_
from typing import Final, Generic, TypeVar

import trio

Job = TypeVar("Job")
Result = TypeVar("Result")
MAX_IDLE: Final = 64  # tasks that wait for a job

# A chain lets the loop turn after this many jobs, or this long. Time alone would not do: simulated time may not pass.
MAX_LINKS: Final = 8
SLICE_SECONDS: Final = 0.005


class TaskPool(Generic[Job, Result]):
    """Begins jobs in the order in which they were added, each with the variables of `context`.

    `run` does a job. `end` gets the job with its result, may add more, and returns whether the task is fit for another.

    Invariant: while a job waits, a task is on its way. So no job waits for another one to end.
    """

    def __init__(
        self,
        nursery: trio.Nursery,
        run: Callable[[Job], Awaitable[Result]],
        end: Callable[[Job, Result], bool],
        context: Context,
    ) -> None:
        self._nursery, self._run, self._end, self._context = nursery, run, end, context
        self._values = tuple(context.values())
        self._waiting: deque[Job] = deque()
        self._taken = 0  # jobs so far
        self._coming = 0  # tasks that are about to look for a job: they were called, or are in `end`
        self._idle: list[trio.lowlevel.Task] = []

    def add(self, job: Job) -> None:
        self._waiting.append(job)
        if not self._coming:
            self._call_task()

    def _call_task(self) -> None:
        self._coming += 1
        if self._idle:
            trio.lowlevel.reschedule(self._idle.pop())
        else:
            self._context.run(self._nursery.start_soon, self._work)

    async def _work(self) -> None:
        task = trio.lowlevel.current_task()

        def abort(_: object) -> trio.lowlevel.Abort:
            self._idle.remove(task)
            return trio.lowlevel.Abort.SUCCEEDED

        while True:
            self._coming -= 1
            is_fit = await self._take_jobs(task)
            if self._waiting and not self._coming:
                self._call_task()
            if not is_fit or len(self._idle) >= MAX_IDLE:
                return
            self._idle.append(task)
            await trio.lowlevel.wait_task_rescheduled(abort)

    async def _take_jobs(self, task: trio.lowlevel.Task) -> bool:
        """Do the jobs that wait, then those that their ends add. Returns whether the task is fit for more."""
        waiting, until = self._waiting, trio.current_time() + SLICE_SECONDS
        for _ in range(MAX_LINKS):
            # In case its job blocks. With two, a thousand jobs that all block have begun after ten turns of the loop.
            for _ in range(min(2, len(waiting) - 1 - self._coming)):
                self._call_task()
            last = self._taken + len(waiting)
            while self._taken < last:
                self._taken += 1
                job = waiting.popleft()
                # The result gets no name here: that would keep it in memory during the next job.
                if not (self._finish(job, await self._run(job)) and self._is_unchanged(task.context)):
                    return False
            if self._coming or not waiting or trio.current_time() >= until:
                break
        return True

    def _finish(self, job: Job, result: Result) -> bool:
        self._coming += 1
        try:
            return self._end(job, result)
        finally:
            self._coming -= 1

    def _is_unchanged(self, context: Context) -> bool:
        """Whether no variable was set. A task cannot remove one that it began with, so the keys are the same, too."""
        return len(context) == len(self._values) and all(map(is_, context.values(), self._values))
