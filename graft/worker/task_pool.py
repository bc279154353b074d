"""The Trio tasks that attempts run in. A task that has finished one takes the next that waits.

Each job that waits for anything still has a task to itself: the pool has no size. But a thousand jobs that return at
once share a few, and a task costs as much as a tenth of such a step (decision 26).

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
MAX_IDLE: Final = 64  # tasks that wait for a job


class TaskPool(Generic[Job]):
    """Begins jobs in the order in which they were added, each with the variables of `context`.

    `run` does a job, and returns whether its task is fit for another one.

    Invariant: while a job waits, a new task is on its way. So no job waits for another one to end.
    """

    def __init__(self, nursery: trio.Nursery, run: Callable[[Job], Awaitable[bool]], context: Context) -> None:
        self._nursery, self._run, self._context = nursery, run, context
        self._values = tuple(context.values())
        self._waiting: deque[Job] = deque()
        self._taken = 0  # jobs so far
        self._coming = 0  # tasks that were called, and have not looked for a job yet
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
        waiting, task = self._waiting, trio.lowlevel.current_task()

        def abort(_: object) -> trio.lowlevel.Abort:
            self._idle.remove(task)
            return trio.lowlevel.Abort.SUCCEEDED

        while True:
            self._coming -= 1
            # In case its job blocks. With two, a thousand jobs that all block have begun after ten turns of the loop.
            for _ in range(min(2, len(waiting) - 1 - self._coming)):
                self._call_task()
            last = self._taken + len(waiting)  # later jobs have other tasks: a chain of them must let the loop turn
            while self._taken < last:
                self._taken += 1
                if not (await self._run(waiting.popleft()) and self._is_unchanged(task.context)):
                    return
            if len(self._idle) >= MAX_IDLE:
                return
            self._idle.append(task)
            await trio.lowlevel.wait_task_rescheduled(abort)

    def _is_unchanged(self, context: Context) -> bool:
        """Whether no variable was set. A task cannot remove one that it began with, so the keys are the same, too."""
        return len(context) == len(self._values) and all(map(is_, context.values(), self._values))
