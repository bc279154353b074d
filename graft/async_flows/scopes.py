"""Cancel scopes and nurseries, shaped like Trio's, on the flow's asyncio loop.

A cancelled scope raises `asyncio.CancelledError` once in each task inside it, and again at every later step of a task
that has swallowed it. Trio would raise at every checkpoint, so that `finally: await cleanup()` needs a shield. Here a
step is recognized as *cleanup* if its task is handling the cancellation, and then it runs. A scope that is entered
during cleanup is shielded, so its own deadline still applies.

A scope's cancellation does not count in `Task.cancelling`, so asyncio's timeouts and task groups never mistake it for
their own. The exception carries the scope as its message.

A step may take seconds to stop, so a timeout block and a scope around it can both expire while one CancelledError is on
its way. The scope then *overrules* the timeout: the block must not turn that exception into a `TimeoutError`, and if it
does all the same, the steps that handle that are not cleanup.
"""

from __future__ import annotations

import asyncio
import inspect
import math
import sys
from collections.abc import Awaitable, Callable, Iterator
from datetime import timedelta
from types import TracebackType
from typing import Any, Self, TypeVarTuple, cast

from graft.async_flows.exceptions import chain_of, origin_of
from graft.async_flows.loop import FlowLoop, Interruption, Surroundings, Task
from graft.errors import UsageError
from graft.plan.quantities import duration_ms

Args = TypeVarTuple("Args")
Duration = float | str | timedelta


def current_task(caller: str) -> tuple[FlowLoop, Task]:
    """Return the loop and the task of the calling flow. Raises UsageError anywhere else."""
    loop = asyncio.events._get_running_loop()
    if not isinstance(loop, FlowLoop) or (task := loop.current_task()) is None:
        hint = "call it in an `async def` that has `@flow`; in a task, use what Trio, asyncio or Python provides"
        raise UsageError(f"`{caller}` was called outside an async flow", hint=hint)
    return loop, task


def to_seconds(duration: Duration) -> float:
    """Convert seconds, a timedelta or a string such as "30s". Raises ValueError or TypeError."""
    if isinstance(duration, str):
        try:
            return duration_ms(duration) / 1000
        except ValueError as error:
            raise ValueError(f"{duration!r} is {error}") from None
    seconds = duration.total_seconds() if isinstance(duration, timedelta) else duration
    if isinstance(seconds, bool) or not isinstance(seconds, (int, float)) or math.isnan(seconds):
        raise TypeError(f'expected seconds, a timedelta or a string such as "30s", got {duration!r}')
    return seconds


# Cancellation


def handled_cancellation(task: Task) -> asyncio.CancelledError | None:
    """Return the cancellation that the running task is handling, possibly as the context of another exception."""
    handled = sys.exception()
    errors = [] if handled is None else list(chain_of(handled))
    cancelled = next((error for error in errors if isinstance(error, asyncio.CancelledError)), None)
    if cancelled is not None and is_overruled(task) and any(_replaces(error, cancelled) for error in errors):
        return None
    return cancelled


def _replaces(error: BaseException, cancelled: asyncio.CancelledError) -> bool:
    """Return whether a timeout block has raised `error` in place of a cancellation, which has thus ended."""
    is_from_block = isinstance(error, TimeoutError) and origin_of(error) is None
    return is_from_block and (error.__cause__ or error.__context__) is cancelled


def surroundings(task: Task) -> Surroundings:
    """Return what can still cancel a task from outside a timeout block at its present position."""
    numbers = frozenset(scope._number for scope in _visible_scopes(task) if not scope.cancel_called)
    return Surroundings(numbers, is_interruptible=task.interruption is None)


def overruling_scope(task: Task) -> CancelScope | None:
    """Return the scope around the task's expired timeout block that was cancelled after the block was entered."""
    if task.timed_out_in is None:
        return None
    scope = cancelled_scope(task)
    return scope if scope is not None and scope._number in task.timed_out_in.scopes else None


def is_overruled(task: Task) -> bool:
    """Return whether a task was cancelled from outside its expired timeout block, after entering the block."""
    if task.timed_out_in is None:
        return False
    is_interrupted = task.timed_out_in.is_interruptible and task.interruption is not None
    return is_interrupted or overruling_scope(task) is not None


def _visible_scopes(task: Task) -> Iterator[CancelScope]:
    """Yield the scopes around a task, up to the first shield."""
    scope = task.scope
    while scope is not None:
        yield scope
        scope = None if scope._is_shielded else scope._parent


def cancelled_scope(task: Task) -> CancelScope | None:
    """Return the outermost cancelled scope that applies to a task."""
    cancelled = [scope for scope in _visible_scopes(task) if scope.cancel_called]
    return cancelled[-1] if cancelled else None


def pending_cancellation(task: Task) -> asyncio.CancelledError | None:
    """Return the exception for a checkpoint of a task that is being cancelled, unless it is cleaning up."""
    handled = handled_cancellation(task)
    if scope := cancelled_scope(task):
        if handled is not None and handled is not scope.entered_during:
            return None
        task.delivered.add(scope._number)
        return asyncio.CancelledError(scope)
    if task.interruption is None or handled is not None:
        return None
    return cancellation(task.interruption.message)


def cancellation(message: Any) -> asyncio.CancelledError:
    return asyncio.CancelledError() if message is None else asyncio.CancelledError(message)


def deliver(loop: FlowLoop, task: Task, *, again: bool = False) -> None:
    """Interrupt a task that is in a cancelled scope as soon as it blocks, unless it is already unwinding."""
    if task.done() or (scope := cancelled_scope(task)) is None:
        return
    if again:
        task.delivered.clear()
    if any(other._number in task.delivered for other in _visible_scopes(task)):
        return
    if (waiter := task.waiter) is None:
        loop.call_soon(deliver, loop, task)
    else:
        task.delivered.add(scope._number)
        with loop.waking(task):
            waiter.cancel(scope)


class CancelScope:
    """A block of an async flow that can be cancelled, directly or by a deadline. Deadlines survive restarts.

    Cancelling the scope cancels the steps inside it, and the block is left once they have stopped. The flow then
    continues after the block::

        with graft.CancelScope() as scope:
            ...

    Args:
        shield: Protect the block from the cancellation of enclosing scopes and of the run.

    Attributes:
        cancel_called: True once the scope was cancelled or its deadline has passed.
        cancelled_caught: True if the block was left because of that.
    """

    def __init__(self, *, shield: bool = False) -> None:
        self.cancel_called = self.cancelled_caught = False
        self.entered_during: asyncio.CancelledError | None = None  # the cancellation that was being handled
        self._shield, self._is_cleanup = shield, False
        self._seconds = math.inf
        self._timer: asyncio.TimerHandle | None = None
        self._loop: FlowLoop | None = None
        self._parent: CancelScope | None = None
        self._tasks: dict[int, Task] = {}  # those inside it, at any depth
        self._number = self._cancelling = 0
        self._interruption: Interruption | None = None  # which a shield hides
        self._has_expired = False

    def __repr__(self) -> str:
        return "a deadline has passed" if self._has_expired else "a cancel scope was cancelled"

    @property
    def _is_shielded(self) -> bool:
        return self._shield or self._is_cleanup

    @property
    def shield(self) -> bool:
        """Whether enclosing scopes cannot cancel the block. It may be changed at any time."""
        return self._shield

    @shield.setter
    def shield(self, shield: bool) -> None:
        self._shield = shield
        self._deliver()

    def cancel(self) -> None:
        """Cancel the block. This is idempotent, and may precede the block."""
        if not self.cancel_called:
            self.cancel_called = True
            if self._loop is not None:
                self._loop.cancellations += 1
            self.reschedule(None)
            self._deliver()

    def reschedule(self, timeout: Duration | None) -> None:
        """Set the deadline to `timeout` from now, or from when the block is entered. None removes it."""
        self._seconds = math.inf if timeout is None else to_seconds(timeout)
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._loop is None or not self._tasks or self.cancel_called:
            return
        if self._seconds <= 0:
            self._expire()
        elif self._seconds < math.inf:
            self._timer = self._loop.call_later(self._seconds, self._expire)

    def _expire(self) -> None:
        self._has_expired = True
        self.cancel()

    def _deliver(self) -> None:
        for _, task in sorted(self._tasks.items()):
            assert self._loop is not None
            deliver(self._loop, task)

    def adopt(self, task: Task) -> None:
        """Put a new task inside this scope."""
        task.scope = self
        scope: CancelScope | None = self
        while scope is not None:
            scope._tasks[task.number] = task
            scope = scope._parent
        assert self._loop is not None
        deliver(self._loop, task)

    def release(self, task: Task) -> None:
        """Forget a task that `adopt` has added."""
        scope: CancelScope | None = self
        while scope is not None:
            scope._tasks.pop(task.number, None)
            scope = scope._parent

    def __enter__(self) -> Self:
        if self._loop is not None:
            raise RuntimeError("a cancel scope can be used for only one `with` block")
        self._loop, task = current_task(f"graft.{type(self).__name__}")
        self._number, self._cancelling = self._loop.next_hash(), task.cancelling()
        self.entered_during = handled_cancellation(task)
        self._is_cleanup = self.entered_during is not None and bool(cancelled_scope(task) or task.interruption)
        if self._is_shielded:
            self._interruption, task.interruption = task.interruption, None
        self._parent, task.scope = task.scope, self
        self._tasks[task.number] = task
        self.reschedule(self._seconds)
        self._deliver()
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> bool:
        loop, task = current_task("graft.CancelScope")
        if task.scope is not self and not loop.is_draining:
            hint = "do not `yield` inside a cancel scope or a nursery, except in a context manager"
            loop.refuse("cancel scopes were not left in the reverse order of entering them", hint)
        self._tasks.clear()
        self.reschedule(None)
        task.scope, task.interruption = self._parent, task.interruption or self._interruption
        task.delivered.discard(self._number)
        self.entered_during = None
        is_cancelled = isinstance(error, asyncio.CancelledError)
        outer = None if self._is_shielded else cancelled_scope(task)
        if is_cancelled and outer is not None:
            task.delivered.add(outer._number)
        elif is_cancelled and self.cancel_called and error is not None:
            cause = error.args[0] if error.args else None
            self.cancelled_caught = cause is self or task.cancelling() <= self._cancelling
        deliver(loop, task)
        return self.cancelled_caught and not loop.is_draining


class _FailingScope(CancelScope):
    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> bool:
        is_caught = super().__exit__(kind, error, at)
        if is_caught and self._has_expired:
            loop, task = current_task("graft.fail_after")
            if loop.history_version:
                task.timed_out_in = surroundings(task)
            raise TimeoutError("the deadline of `graft.fail_after` has passed") from error
        return is_caught


def move_on_after(timeout: Duration, *, shield: bool = False) -> CancelScope:
    """Return a cancel scope with a deadline. If that passes, the flow continues after the block.

    Args:
        timeout: Seconds, a `timedelta` or a string such as "30s".
        shield: See `CancelScope`.

    Example::

        with graft.move_on_after("3d") as scope:
            await signal("paid")
        if scope.cancelled_caught:
            await remind(customer)
    """
    scope = CancelScope(shield=shield)
    scope.reschedule(timeout)
    return scope


def fail_after(timeout: Duration, *, shield: bool = False) -> CancelScope:
    """Return a cancel scope that raises `TimeoutError` if its deadline passes. See `move_on_after`."""
    scope = _FailingScope(shield=shield)
    scope.reschedule(timeout)
    return scope


# Nurseries


class Nursery:
    """A block of an async flow that runs branches concurrently, and is not left until all of them have finished.

    If a branch or the block fails, the other branches are cancelled, and the errors are raised as an `ExceptionGroup`.

    Attributes:
        cancel_scope: Cancels the block and all its branches.
    """

    def __init__(self) -> None:
        self.cancel_scope = CancelScope()
        self._loop: FlowLoop | None = None
        self._children = 0
        self._errors: list[BaseException] = []
        self._waiter: asyncio.Future[None] | None = None
        self._label = self._outer_label = ""

    def start_soon(self, function: Callable[[*Args], Awaitable[object]], *args: *Args, name: object = None) -> None:
        """Run `function(*args)` as a branch. `function` is a task, a flow or any async function."""
        if self._loop is None:
            raise RuntimeError("the nursery is closed: start branches inside its `async with` block")
        if inspect.isawaitable(cast("object", function)):
            getattr(function, "close", lambda: None)()
            raise TypeError("`start_soon` takes a function and its arguments: write `start_soon(f, x)`, not `f(x)`")
        coroutine = function(*args)
        if not asyncio.iscoroutine(coroutine):
            label = getattr(function, "__name__", "the function")
            raise TypeError(f"`{label}` is neither a task nor an async function: add `@task`, or make it `async def`")
        task = self._loop.start_task(coroutine, name=None if name is None else str(name))
        task.nursery = self._label
        task.add_done_callback(self._child_finished)
        self._children += 1
        self.cancel_scope.adopt(task)

    def _child_finished(self, task: Task) -> None:
        self._children -= 1
        self.cancel_scope.release(task)
        if not task.cancelled() and (error := task.exception()) is not None:
            self._errors.append(error)
            self.cancel_scope.cancel()
        if not self._children and self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    async def __aenter__(self) -> Self:
        self._loop, task = current_task("graft.open_nursery")
        self._outer_label = task.nursery
        self._label = task.nursery = f"{task.nursery} {self._loop.nursery_label()}".lstrip()
        self.cancel_scope.__enter__()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None
    ) -> bool:
        loop, task = current_task("graft.open_nursery")
        cancelled = error if isinstance(error, asyncio.CancelledError) else None
        if error is not None:
            self._errors += [] if cancelled else [error]
            self.cancel_scope.cancel()
        while self._children:
            self._waiter = loop.create_future()
            try:
                await self._waiter
            except asyncio.CancelledError as interruption:  # noqa: ASYNC103 - raised once the branches have stopped
                is_own = cancelled is not None and cancelled.args == (self.cancel_scope,)
                cancelled = interruption if cancelled is None or is_own else cancelled
                self.cancel_scope.cancel()
        self._loop, task.nursery = None, self._outer_label
        if self._errors:
            group = BaseExceptionGroup("errors in a nursery", self._errors)
            self.cancel_scope.__exit__(type(group), group, None)
            group.__context__ = cancelled
            raise group from None
        is_caught = self.cancel_scope.__exit__(None, cancelled, None)
        if cancelled is not None and not is_caught:
            raise cancelled
        return is_caught


def open_nursery() -> Nursery:
    """Return a nursery, in which an async flow runs branches concurrently.

    Example::

        async with graft.open_nursery() as nursery:
            for url in urls:
                nursery.start_soon(fetch, url)
    """
    return Nursery()
