"""Calls that the worker makes on the app's event loop or in a thread, and waits for from another thread.

Nothing here changes the loop or its other tasks. An exception never reaches the loop: in asyncio, `SystemExit` and
`KeyboardInterrupt` would stop it, and in Trio any exception of a system task would.
"""

from __future__ import annotations

import asyncio
import math
import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import Future, InvalidStateError
from contextlib import suppress
from contextvars import copy_context
from types import CoroutineType
from typing import Any, Final, Protocol

import outcome
import trio

from graft.engine.retries import SHORTAGE
from graft.statuses import LOST_MEMBER
from graft.worker.failures import AttemptLost

CLOSED_POLL_SECONDS: Final = 0.25  # asyncio has no notification for the closing of a loop
THREAD_POLL_SECONDS: Final = 0.01  # while a cancellation waits for `asyncio.to_thread`

AsyncFunction = Callable[[], Awaitable[Any]]


class Call:
    """A function that runs elsewhere, in a copy of the context that created this. Any thread may use it."""

    def __init__(self, is_abandoned: Callable[[], bool] | None = None) -> None:
        self.context = copy_context()
        self.is_cancelled = False
        self.was_interrupted = False  # The cancellation has reached the function.

        # If set, a cancellation does not abandon a thread that the function awaits with `asyncio.to_thread`.
        self.waits_for_threads = False

        # Returns whether the loop has been closed, so that the function will neither start nor finish.
        self._is_abandoned = is_abandoned

        # This is pending until the function starts, and can be cancelled only until then.
        self._future = Future[outcome.Outcome[Any]]()
        self._interrupt: Callable[[], object] = lambda: None

    @property
    def has_started(self) -> bool:
        return self._future.running() or (self._future.done() and not self._future.cancelled())

    @property
    def is_finished(self) -> bool:
        if self._is_abandoned is not None and self._is_abandoned():
            self.lose()
        return self._future.done()

    def cancel(self, *, waits_for_threads: bool = False) -> None:
        """Keep the function from starting, or else cancel it if it is async."""
        self.waits_for_threads = waits_for_threads
        self.is_cancelled = True
        if not self._future.cancel():
            with suppress(RuntimeError):  # its loop has finished
                self._interrupt()

    def result(self) -> outcome.Outcome[Any]:
        """Return the outcome of a finished call."""
        if self._future.cancelled():
            return outcome.Error(AttemptLost(SHORTAGE, "the app's event loop is closed", is_trusted=True))
        return self._future.result()

    async def wait(self) -> None:
        """Wait under Trio until the call has finished."""
        finished = trio.Event()
        self._future.add_done_callback(_notifier(finished))
        if self._is_abandoned is None and not self.is_finished:
            await finished.wait()
        while not self.is_finished:
            with trio.move_on_after(CLOSED_POLL_SECONDS):
                await finished.wait()

    def block(self, unless: Future[Any] | None = None) -> None:
        """Block this thread until the call has finished, or `unless` has."""
        woken = threading.Event()
        for future in filter(None, (self._future, unless)):
            future.add_done_callback(lambda _: woken.set())
        while not (self.is_finished or woken.wait(CLOSED_POLL_SECONDS)):
            pass

    def add_done_callback(self, callback: Callable[[object], None]) -> None:
        self._future.add_done_callback(callback)

    # The side that runs the function

    def begin(self, interrupt: Callable[[], object] = lambda: None) -> bool:
        """Return whether the function may start. `interrupt` cancels it from any thread."""
        self._interrupt = interrupt
        return self._future.set_running_or_notify_cancel()

    def finish(self, result: outcome.Outcome[Any]) -> None:
        # The callback refers back to this call, and the cycle would keep the arguments until a garbage collection.
        self._interrupt = lambda: None
        with suppress(InvalidStateError):  # it was lost
            self._future.set_result(result)

    def lose(self) -> None:
        """Finish the call, because its loop is shutting down or has."""
        if not (self._future.done() or self._future.cancel()):
            title = "the step was cancelled by the app's event loop, and not by Graft"
            self.finish(outcome.Error(AttemptLost(LOST_MEMBER, title, is_trusted=True)))


def _notifier(event: trio.Event) -> Callable[[object], None]:
    """Return a callback with which any thread can set an event of the running Trio loop."""
    token = trio.lowlevel.current_trio_token()

    def notify(_: object) -> None:
        with suppress(trio.RunFinishedError):
            token.run_sync_soon(event.set)

    return notify


def start_in_thread(function: Callable[[], Any]) -> Call:
    """Call a function in a daemon thread. Raises AttemptLost if there is none."""
    call = Call()

    def run() -> None:
        if call.begin():
            call.finish(outcome.capture(call.context.run, function))

    try:
        trio.lowlevel.start_thread_soon(run, lambda _: None, name="graft step")
    except RuntimeError as error:
        raise AttemptLost(SHORTAGE, f"cannot start a thread for the step: {error}") from None
    return call


class EventLoop(Protocol):
    """An event loop, as other threads see it."""

    def start(self, function: AsyncFunction) -> Call:
        """Run `function()` in a new task. Any thread may call this."""

    async def wait_for(self, future: Future[Any]) -> None:
        """Wait, in a task of this loop, until another thread has completed a future."""


class AsyncioLoop:
    """A loop of asyncio, or of a compatible library such as uvloop."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._tasks: set[asyncio.Task[None]] = set()  # the loop itself has only weak references

    def start(self, function: AsyncFunction) -> Call:
        call = Call(self._loop.is_closed)
        try:
            self._loop.call_soon_threadsafe(self._create_task, call, function, context=call.context)
        except RuntimeError:
            call.lose()
        return call

    def _create_task(self, call: Call, function: AsyncFunction) -> None:
        task = self._loop.create_task(self._run(call, function))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        # A task that is cancelled before its first step runs none of its code.
        task.add_done_callback(lambda _: call.lose())

    async def _run(self, call: Call, function: AsyncFunction) -> None:
        task = asyncio.current_task()
        assert task is not None
        if not call.begin(lambda: self._loop.call_soon_threadsafe(self._cancel, call, task)):
            return
        result = await outcome.acapture(function)
        was_interrupted = isinstance(result, outcome.Error) and isinstance(result.error, asyncio.CancelledError)
        if was_interrupted and task.cancelling() and not call.is_cancelled:
            call.lose()
        else:
            call.finish(result)

    def _cancel(self, call: Call, task: asyncio.Task[Any]) -> None:
        if call.waits_for_threads and _awaits_thread(task):
            self._loop.call_later(THREAD_POLL_SECONDS, self._cancel, call, task)
        else:
            call.was_interrupted = task.cancel()

    async def wait_for(self, future: Future[Any]) -> None:
        await asyncio.shield(asyncio.wrap_future(future))


def _awaits_thread(task: asyncio.Task[Any]) -> bool:
    """Return whether a task is in `asyncio.to_thread`, which leaves its thread running when it is cancelled."""
    awaited: object = task.get_coro()
    while isinstance(awaited, CoroutineType):
        if awaited.cr_code is asyncio.to_thread.__code__:
            return True
        awaited = awaited.cr_await
    return False


class TrioLoop:
    """A call of `trio.run`. Its system tasks are cancelled when its main task has finished."""

    def __init__(self, token: trio.lowlevel.TrioToken) -> None:
        self._token = token

    def start(self, function: AsyncFunction) -> Call:
        call = Call()
        try:
            self._token.run_sync_soon(self._spawn, call, function)
        except trio.RunFinishedError:
            call.lose()
        return call

    def _spawn(self, call: Call, function: AsyncFunction) -> None:
        try:
            trio.lowlevel.spawn_system_task(self._run, call, function, name="graft step", context=call.context)
        except RuntimeError:  # the loop is finishing
            call.lose()

    async def _run(self, call: Call, function: AsyncFunction) -> None:
        scope = trio.CancelScope()
        if not call.begin(lambda: self._token.run_sync_soon(scope.cancel)):
            return
        with scope:
            result = await outcome.acapture(function)
        # Trio raises `Cancelled` at every checkpoint, so a function that returns has been shielded or has had none.
        call.was_interrupted = scope.cancel_called and isinstance(result, outcome.Error)
        if isinstance(result, outcome.Error) and trio.current_effective_deadline() == -math.inf:
            call.lose()
        else:
            call.finish(result)

    async def wait_for(self, future: Future[Any]) -> None:
        finished = trio.Event()
        future.add_done_callback(_notifier(finished))
        await finished.wait()
