"""The event loop of steps that use asyncio.

A process has one such loop, in a dedicated thread, because module-level clients and semaphores bind to the first loop
that uses them. That rules out `asyncio.run` per step. We also rejected trio-asyncio, whose emulation and global patches
every library would have to tolerate.

asyncio has no nurseries, so the loop records the tasks and threads of each attempt, and the attempt ends after them.
Tasks that a library starts for itself are exempt: they may serve a connection that other steps share.
"""

from __future__ import annotations

import asyncio
import os
import selectors
import sys
import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from contextvars import Context, ContextVar, copy_context
from functools import cache, partial
from types import FrameType
from typing import Any, Final

import outcome
import trio

from graft.usercode.event_loops import is_user_module, package_of
from graft.usercode.functions import PythonFunction
from graft.worker.attempt import RunningAttempt

MAX_THREADS: Final = 64  # concurrent `asyncio.to_thread` calls
RECANCEL_SECONDS: Final = 0.1  # between cancellations, once the grace period is over

_current: ContextVar[AsyncioCall | None] = ContextVar("graft_asyncio_call", default=None)


class StepLoop(asyncio.SelectorEventLoop):
    """An event loop that attributes tasks and threads to the current `AsyncioCall`."""

    def __init__(self, selector: selectors.BaseSelector | None = None) -> None:
        super().__init__(selector)
        self._thread_slots = asyncio.Semaphore(MAX_THREADS)

    def create_task(self, coro: Any, **options: Any) -> asyncio.Task[Any]:
        task: asyncio.Task[Any] = super().create_task(coro, **options)
        if (call := _current.get()) is not None:
            call.adopt(task, sys._getframe(1))
        return task

    def run_in_executor(self, executor: Any, func: Callable[..., Any], *args: Any) -> asyncio.Future[Any]:  # type: ignore[override]
        if executor is None or isinstance(executor, ThreadPoolExecutor):
            func = partial(copy_context().run, func)  # the thread's output and subprocesses belong to the step
        if executor is None:
            return self.create_task(self._run_in_thread(partial(func, *args)))
        return super().run_in_executor(executor, func, *args)

    async def _run_in_thread(self, function: Callable[[], Any]) -> Any:
        """Call `function` in a daemon thread. An abandoned thread of the default executor would block our exit."""
        async with self._thread_slots:
            done = self.create_future()
            if (call := _current.get()) is not None:
                _track(done, call.threads)
                function = call.stoppable(function)
            trio.lowlevel.start_thread_soon(function, lambda result: self.call_soon_threadsafe(done.set_result, result))
            return (await asyncio.shield(done)).unwrap()

    async def wait_from_trio(self, future: Future[Any]) -> None:
        """Wait under Trio until this loop has completed `future`."""
        token, done = trio.lowlevel.current_trio_token(), trio.Event()
        future.add_done_callback(lambda _: token.run_sync_soon(done.set))
        await done.wait()


@cache
def shared_loop() -> StepLoop:
    """Return the process's loop, starting it on first use."""
    loop = StepLoop()

    def run() -> None:
        while not loop.is_closed():  # a step may stop the loop
            with suppress(SystemExit, KeyboardInterrupt):  # the task that raised it also passes it to its waiter
                loop.run_forever()

    Context().run(threading.Thread(target=run, name="graft asyncio", daemon=True).start)  # no step owns the thread
    return loop


os.register_at_fork(after_in_child=shared_loop.cache_clear)


class AsyncioCall:
    """One call of an asyncio function from Trio. Only `run` executes under Trio.

    `on_late_result` gets the result of a function that had returned before a cancellation could reach it.
    """

    def __init__(
        self,
        loop: StepLoop,
        attempt: RunningAttempt,
        function: PythonFunction,
        on_late_result: Callable[[Any], None] = lambda result: None,
    ) -> None:
        self._loop, self._attempt, self._package = loop, attempt, package_of(function)
        self._on_late_result = on_late_result
        self._was_interrupted = False
        # These are ordered sets, so that simulations are repeatable.
        self.threads: dict[asyncio.Future[Any], None] = {}
        self._tasks: dict[asyncio.Task[Any], None] = {}
        self._finalizers: dict[asyncio.Task[Any], None] = {}  # they close abandoned async generators
        self._timer: asyncio.TimerHandle | None = None  # set once it is stopping
        self._finished = Future[None]()
        self._result: outcome.Outcome[Any] = outcome.Error(asyncio.CancelledError())

    async def run(self, function: Callable[[], Awaitable[Any]]) -> Any:
        """Return the result of `function()`. Even if cancelled, wait until it and its tasks have exited."""
        await trio.lowlevel.checkpoint_if_cancelled()
        self._loop.call_soon_threadsafe(self._start, function)
        try:
            await self._loop.wait_from_trio(self._finished)
        except trio.Cancelled:
            if (step := self._attempt.python_step) is not None:
                step.is_abandoned = True  # its threads see `ctx.is_stopped`, and asyncio reaps its subprocesses
            self._loop.call_soon_threadsafe(self._stop)
            with trio.CancelScope(shield=True):
                await self._loop.wait_from_trio(self._finished)
            if isinstance(self._result, outcome.Error) and isinstance(self._result.error, Exception):
                raise self._result.error from None  # noqa: ASYNC104 - its cleanup failed; the scope stays cancelled
            if isinstance(self._result, outcome.Value) and self._was_interrupted:
                self._attempt.note_partial_result(self._result.value)
            elif isinstance(self._result, outcome.Value):
                self._on_late_result(self._result.value)
            raise
        if self.threads:
            self._attempt.log.note("the step has left a thread, which runs until its function returns")
        return self._result.unwrap()

    def stoppable(self, function: Callable[[], Any]) -> Callable[[], Any]:
        """Return a function for a thread, which ends with the step if that is stopped."""
        step = self._attempt.python_step
        # A task that a library has started inherits this call, and may use threads for other steps after it.
        if step is None or self._finished.done():
            return function
        return partial(step.threads.call, function)

    def _start(self, function: Callable[[], Awaitable[Any]]) -> None:
        _current.set(self)
        self._main = asyncio.Task(self._call(function), loop=self._loop)
        self._main.add_done_callback(lambda _: self._stop())

    async def _call(self, function: Callable[[], Awaitable[Any]]) -> None:
        self._result = await outcome.acapture(function)

    def adopt(self, task: asyncio.Task[Any], creator: FrameType | None) -> None:
        """Take ownership of a new task if user code created it, or if it runs user code."""
        while creator is not None and creator.f_globals.get("__name__", "").startswith(("asyncio.", __name__)):
            creator = creator.f_back
        coroutine = task.get_coro()
        if type(coroutine).__name__ == "async_generator_athrow":
            _track(task, self._finalizers)
        elif any(map(self._is_user_code, filter(None, (creator, getattr(coroutine, "cr_frame", None))))):
            _track(task, self._tasks)

    def _is_user_code(self, frame: FrameType) -> bool:
        return is_user_module(frame.f_globals.get("__name__", ""), frame.f_code.co_filename, self._package)

    # Stopping uses callbacks, because a step could cancel or await a supervisor task through `asyncio.all_tasks`.

    def _stop(self) -> None:
        """Start the grace period, once the function has returned or the attempt is cancelled."""
        if self._timer is not None:
            return
        self._timer = self._loop.call_later(self._attempt.resources.grace_seconds, self._escalate)
        self._main.add_done_callback(self._clean_up)
        # Cancel only the function at first, since its cleanup may need the other tasks.
        self._was_interrupted = self._main.cancel()
        if not self._was_interrupted and (count := sum(not task.done() for task in self._tasks)):
            description = "an asyncio task" if count == 1 else f"{count} asyncio tasks"
            self._attempt.log.note(f"cancelled {description} that the step left running")

    def _clean_up(self, _: object) -> None:
        """Cancel the remaining tasks, and finish once nothing is left."""
        for task in self._tasks:
            if not task.cancelling():  # a second cancellation would interrupt its cleanup
                task.cancel()
        if pending := [*self._tasks, *self._finalizers, *self.threads]:
            asyncio.gather(*pending, return_exceptions=True).add_done_callback(self._clean_up)
        else:
            self._finish()

    def _escalate(self) -> None:
        """Keep cancelling the tasks that outlast the grace period, and then abandon any threads."""
        if sum(task.cancel() for task in (self._main, *self._tasks, *self._finalizers)):
            self._timer = self._loop.call_later(RECANCEL_SECONDS, self._escalate)
        else:
            self._finish()

    def _finish(self) -> None:
        assert self._timer is not None
        self._timer.cancel()
        if not self._finished.done():
            self._finished.set_result(None)


def _track(future: asyncio.Future[Any], pending: dict[Any, None]) -> None:
    pending[future] = None
    future.add_done_callback(pending.pop)
