"""The life of a flow's function on its loop: its start, the tasks that it leaves behind, and its end."""

from __future__ import annotations

import time
import traceback
from collections import deque
from collections.abc import AsyncGenerator, Callable, Coroutine
from functools import partial
from itertools import islice
from typing import Any, Final, Literal, NamedTuple

from graft.async_flows.exceptions import FlowError, Restart
from graft.async_flows.guards import guarding
from graft.async_flows.loop import Task
from graft.async_flows.pending import LoopTimer
from graft.async_flows.scopes import CancelScope
from graft.async_flows.source_lines import raising_line, suspended_generator, suspended_line
from graft.async_flows.step_loop import StepLoop
from graft.async_flows.steps import Step
from graft.plan.calls import MAX_TEXT

DRAIN_ROUNDS: Final = 20  # how often an evicted coroutine is cancelled, and how many iterations it gets each time
MAX_EXCEPTION_TEXT: Final = 500  # characters in a warning
MAX_SEARCHED: Final = 50  # calls or tasks, for the lines at which the flow waits
MAX_LINES: Final = 4  # that are shown of those


class Ending(NamedTuple):
    """How a function has ended."""

    status: Literal["succeeded", "restarted", "failed", "cancelled"]
    # What it has returned, or the table of stored params for its restart.
    value: Any = None
    error: BaseException | None = None


class FlowRun:
    """One run of a flow's function. It has ended once no task is left, or the loop has a `fatal_error`."""

    def __init__(self, loop: StepLoop, function: Callable[..., Coroutine[Any, Any, Any]]) -> None:
        self._loop = loop
        self._function = function

        # The position at which it has ended, or 0. No event is delivered after that.
        self.ended_at = 0

        # The task of the function itself, from the `start` event on.
        self._main: Task | None = None

        # The scope around the function, which the `stop` event and a restart from a background task cancel.
        self._root = CancelScope()

        # The `stop` event has been delivered, so the run is being cancelled.
        self._is_stopping = False

        # The request of a background task to restart, for which the function is unwinding.
        self._restart: Restart | None = None

        # The tasks whose failure has been reported as unseen, oldest first. The flow may have awaited them since.
        self._failed_tasks: deque[Task] = deque()

    # Events

    def start(self, params: dict[str, Any]) -> None:
        async def main() -> Any:
            with self._root:
                return await self._function(**params)

        self._main = self._loop.start_task(main())
        self._main.add_done_callback(self._cancel_leftover_tasks)

    def stop(self) -> None:
        """Cancel the function, which may still run its cleanup."""
        self._loop.cancelled_at = self._loop.position
        self._is_stopping = True
        self._root.cancel()

    def run_until_idle(self) -> None:
        """Run the flow's code until every branch is blocked, and find out whether the function has ended."""
        loop = self._loop
        loop.busy_since = time.monotonic()
        try:
            with guarding(loop):
                while loop.fatal_error is None and self._make_progress():
                    pass
        finally:
            loop.busy_since = None
        self._report_failed_tasks()
        # An exception that has ended the function explains why it has not awaited something.
        if loop.fatal_error is None and (loop.tasks or not self._has_raised()):
            loop.fatal_error = loop.unawaited.find_mistake(loop.cancellations, has_ended=not loop.tasks)
        if loop.fatal_error is None and loop.tasks and not loop.calls.expects_event():
            loop.fatal_error = self._deadlock()
        if loop.fatal_error is not None or not loop.tasks:
            self.ended_at = loop.position

    def _make_progress(self) -> bool:
        """Run one iteration of the loop, or else what has to wait until it is idle. Return False if nothing is left."""
        return (
            self._loop.run_once()
            or self._restart_from_background()
            or self._loop.start_timers()
            or self._close_generator()
        )

    # Waiting

    def waiting_lines(self) -> str:
        """Return a few of the lines at which the flow waits."""
        lines = []
        for call in islice(self._loop.calls, MAX_SEARCHED):
            is_deadline = isinstance(call, LoopTimer) and not call.is_sleep
            if not (call.cancelled_at or is_deadline):
                lines.append(call.line)
        if not lines:
            for task in islice(self._loop.tasks.values(), MAX_SEARCHED):
                line = suspended_line(task.get_coro()) or task.line
                if line:
                    lines.append(line)
        distinct = list(dict.fromkeys(lines))
        return ", ".join(distinct[:MAX_LINES])[:MAX_TEXT]

    def _deadlock(self) -> FlowError:
        """Return the error for a flow whose branches all wait for each other, with its likely cause."""
        generators = [text for text in map(suspended_generator, self._loop.generators) if text]
        if failure := self.describe_failed_task():
            cause = failure
        elif generators:
            cause = (
                f"if it has left the generator {generators[0]} early, that is closed only when the flow ends, "
                "so use `contextlib.aclosing`"
            )
        else:
            cause = "flows cannot share one, such as a semaphore at the top of a module: limit them with `uses`"
        hint = f"it waits for an event, a lock or a queue that no step or timer can release; {cause}"
        return FlowError(f"the flow is deadlocked at {self.waiting_lines()}", hint=hint)

    # Background tasks

    def _restart_from_background(self) -> bool:
        """Unwind the function if a task that nothing awaits has called `graft.restart`. Return True if one has."""
        if self._loop.history_version == 0 or self._main is None or self._main.done():
            return False
        for task in self._loop.unretrieved:
            if not task.is_retrieved and _restart_in(task.failure) is not None:
                restart = _restart_in(task.exception())
                if self._restart is None:
                    self._restart = restart
                self._root.cancel()
                return True
        return False

    def _report_failed_tasks(self) -> None:
        """Warn about the tasks that have failed unseen. The flow may still await them, so it continues."""
        for task in self._loop.unretrieved:
            error = task.failure
            # A task that is just a step is already shown as failed.
            if error is None or task.is_retrieved or task is self._main or isinstance(task.get_coro(), Step):
                continue
            self._failed_tasks.append(task)
            if self._loop.is_live and not task.is_gathered:
                exception = traceback.format_exception_only(error)[0].strip().partition("\n")[0][:MAX_EXCEPTION_TEXT]
                location = raising_line(error) or task.line
                problem = f"the task that was created at {task.line} has failed at {location}, and nothing awaits it"
                advice = "run it in a nursery, so that the flow sees its failure"
                self._loop.services.warn(f"{problem}: {exception}; {advice}")
        self._loop.unretrieved.clear()

    def describe_failed_task(self) -> str:
        """Name a task that has failed and that the flow has not awaited since, or return ""."""
        while self._failed_tasks and self._failed_tasks[0].is_retrieved:
            self._failed_tasks.popleft()
        if not self._failed_tasks:
            return ""
        task = self._failed_tasks[0]
        return f"the task created at {task.line} has failed with {type(task.failure).__name__}"

    # The end of the function

    def _cancel_leftover_tasks(self, main: Task) -> None:
        """Cancel the tasks that outlive the function, so that no step does."""
        loop = self._loop
        if loop.is_draining:
            return
        tasks = list(loop.tasks.values())
        has_returned = not self._has_raised() and not self._root.cancel_called
        for task in tasks:
            if has_returned and task is not main and not task.is_observed:
                problem = f"the flow returned while the task that it created at {task.line} was still running"
                loop.fail(FlowError(problem, hint="await the task or cancel it, or use `graft.open_nursery()`"))
        # A task in a cancel scope is left to the task that owns the scope.
        roots = [task for task in tasks if task.cancellation.scope is None and not task.cancelling()]
        for task in roots:
            self._cancel_leftover(task)

    def _cancel_leftover(self, task: Task) -> None:
        """Cancel a task, but not before the shielded block that has created it is left."""
        if not self._loop.hold(task.cancellation.creator_shields, partial(self._cancel_leftover, task)):
            with self._loop.relaying(self._root._status):
                task.cancel()

    def _close_generator(self) -> bool:
        """Start closing an async generator that the function has abandoned, once no task is left."""
        loop = self._loop
        while loop.generators and not loop.tasks:
            generator = loop.generators.pop()
            if generator.ag_frame is not None:
                loop.start_task(_close(generator))
                return True
        return False

    def _has_raised(self) -> bool:
        main = self._main
        return main is not None and main.done() and (main.cancelled() or main.exception() is not None)

    def ending(self) -> Ending:
        """Return how the function has ended."""
        assert self._main is not None
        value = None
        error = self._loop.fatal_error
        if error is None:
            try:
                value = self._main.result()
            except BaseException as raised:  # noqa: ASYNC103 - the flow's own outcome
                error = raised
        restart = _restart_in(error)
        if error is None and not self._is_stopping:
            restart = self._restart
        if error is None or restart is not None:
            error = self._unobserved_error()
        if error is not None:
            return Ending("failed", error=error)
        if restart is not None:
            return Ending("restarted", restart.args[0])
        if self._root.cancelled_caught:
            return Ending("cancelled")
        return Ending("succeeded", value)

    def _unobserved_error(self) -> BaseException | None:
        """Return the exception of a task that the flow has created and then forgotten."""
        for task in self._loop.unobserved:
            if not task.is_observed:
                return task.exception()
        return None

    def drain(self) -> None:
        """Cancel every task until none is left. A task that keeps swallowing its cancellation is given up on."""
        loop = self._loop
        for _ in range(DRAIN_ROUNDS):
            for task in list(loop.tasks.values()):
                task.cancel()
            for _ in range(DRAIN_ROUNDS):
                if not (loop.run_once() or self._close_generator()):
                    break
            if not loop.tasks:
                return

    def release(self) -> None:
        """Break the reference cycles through the frames of the finished tasks."""
        self._main = None
        self._restart = None
        self._failed_tasks.clear()


async def _close(generator: AsyncGenerator[Any, Any]) -> None:
    await generator.aclose()


def _restart_in(error: BaseException | None) -> Restart | None:
    """Return the request to restart, if that is all that an exception holds."""
    if isinstance(error, Restart):
        return error
    if isinstance(error, BaseExceptionGroup):
        restarts = [_restart_in(member) for member in error.exceptions]
        if all(restarts):
            return restarts[0]
    return None
