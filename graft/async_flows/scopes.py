"""Cancel scopes and nurseries, shaped like Trio's, on the flow's asyncio loop.

`cancellation` explains when a cancelled scope interrupts a task, and keeps that state.
"""

from __future__ import annotations

import asyncio
import inspect
import math
from collections.abc import Awaitable, Callable
from types import TracebackType
from typing import TYPE_CHECKING, Self, cast

from graft.async_flows import interpreter
from graft.async_flows.cancellation import CancelStatus, Interruption, entered_scopes
from graft.async_flows.loop import Task
from graft.async_flows.step_loop import ScopeDeadline, StepLoop, current_task
from graft.plan.durations import Duration, to_seconds

if TYPE_CHECKING:
    import anyio


class CancelScope:
    """A block of an async flow that can be cancelled, directly or by a deadline. Deadlines survive restarts.

    Cancelling the scope cancels the steps inside it, and the block is left once they have stopped. The flow then
    continues after the block::

        with graft.CancelScope() as scope:
            ...

    Args:
        shield: Protect the block from every cancellation that comes from outside it.

    Attributes:
        cancelled_caught: True if the block was left because this scope was cancelled.
    """

    def __init__(self, *, shield: bool = False) -> None:
        self.cancelled_caught = False
        self._status = CancelStatus(shield=shield)

        # The loop of its flow, from when the block is entered.
        self._loop: StepLoop | None = None

        # The time until its deadline, counted from the last `reschedule` or from when the block is entered.
        self._seconds = math.inf
        self._timer: asyncio.TimerHandle | None = None

        # The task's `cancelling()` count on entry. A higher one on exit means that it was also cancelled from outside.
        self._cancelling_on_entry = 0

        # The task's interruption, which a shield hides until the block is left.
        self._hidden_interruption: Interruption | None = None

        # Its stand-in among anyio's scopes, if the block is inside one. anyio reads those to decide what is cancelled.
        self._anyio_scope: anyio.CancelScope | None = None

    def __repr__(self) -> str:
        return repr(self._status)

    if not TYPE_CHECKING:  # A type checker would accept any attribute.

        def __setattr__(self, name: str, value: object) -> None:
            if name in ("deadline", "relative_deadline"):  # as in Trio
                loop = interpreter.get_running_loop()
                if not isinstance(loop, StepLoop) or loop.follows_version_3():
                    raise AttributeError(f"a cancel scope has no `{name}`: call `scope.reschedule(seconds_from_now)`")
            super().__setattr__(name, value)

    @property
    def cancel_called(self) -> bool:
        """True once the scope was cancelled or its deadline has passed."""
        return self._status.cancel_called

    @property
    def shield(self) -> bool:
        """Whether enclosing scopes cannot cancel the block. It may be changed at any time."""
        return self._status.shield

    @shield.setter
    def shield(self, shield: bool) -> None:
        self._status.shield = shield
        self._update_anyio_shield()
        self._repeat_held_cancellations()
        if shield and self._loop is not None and (task := self._loop.current_task()) is not None:
            task.hold_undelivered()
        self._deliver_to_tasks()

    def _update_anyio_shield(self) -> None:
        if self._anyio_scope is not None and self._loop is not None:
            self._anyio_scope.shield = self.shield and self._loop.follows_version_3()

    def _repeat_held_cancellations(self) -> None:
        if self._loop is not None:
            for repeat in self._status.held:
                self._loop.call_soon(repeat)
            self._status.held.clear()

    def cancel(self) -> None:
        """Cancel the block. This is idempotent, and may precede the block."""
        if self.cancel_called:
            return
        self._status.cancel_called = True
        if self._loop is not None:
            self._loop.cancellations += 1
        self.reschedule(None)
        self._deliver_to_tasks()

    def reschedule(self, timeout: Duration | None) -> None:
        """Set the deadline to `timeout` from now, or from when the block is entered. None removes it."""
        self._seconds = math.inf if timeout is None else to_seconds(timeout)
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._loop is None or not self._status.task_numbers or self.cancel_called:
            return
        if self._seconds <= 0:
            self._expire()
        elif self._seconds < math.inf:
            self._timer = self._loop.call_later(self._seconds, ScopeDeadline(self._expire))

    def _expire(self) -> None:
        self._status.has_expired = True
        self.cancel()

    def _deliver_to_tasks(self) -> None:
        if self._loop is None:
            return
        for number in sorted(self._status.task_numbers):
            task = self._loop.tasks.get(number)
            if task is not None:
                self._loop.deliver_cancellation(task)

    def adopt(self, task: Task) -> None:
        """Put a new task inside this scope."""
        assert self._loop is not None
        task.cancellation.scope = self._status
        for scope in self._status.with_ancestors():
            scope.task_numbers.add(task.number)
        self._loop.deliver_cancellation(task)

    def release(self, task: Task) -> None:
        """Forget a task that `adopt` has added."""
        for scope in self._status.with_ancestors():
            scope.task_numbers.discard(task.number)

    def __enter__(self) -> Self:
        if self._loop is not None:
            raise RuntimeError("a cancel scope can be used for only one `with` block")
        loop, task = current_task(f"graft.{type(self).__name__}")
        cancellation = task.cancellation
        status = self._status
        self._loop = loop
        status.number = loop.next_hash()
        status.entered_during = cancellation.handled()
        is_being_cancelled = cancellation.cancelled_scope() is not None or cancellation.interruption is not None
        status.is_cleanup = status.entered_during is not None and is_being_cancelled
        if status.is_shielded:
            self._hidden_interruption = cancellation.interruption
            cancellation.interruption = None
        status.parent = cancellation.scope
        status.task_numbers.add(task.number)
        if loop.history_version >= 3 and interpreter.is_in_anyio_scope(task):
            import anyio

            self._anyio_scope = anyio.CancelScope().__enter__()
            self._update_anyio_shield()
        cancellation.scope = status
        entered_scopes.set((*(scope for scope in entered_scopes.get() if scope.task_numbers), status))
        task.hold_undelivered()
        self._cancelling_on_entry = task.cancelling()
        self.reschedule(self._seconds)
        self._deliver_to_tasks()
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> bool:
        loop, task = current_task("graft.CancelScope")
        cancellation = task.cancellation
        status = self._status
        if cancellation.scope is not status and not loop.is_draining:
            hint = "do not `yield` inside a cancel scope or a nursery, except in a context manager"
            loop.refuse("cancel scopes were not left in the reverse order of entering them", hint)
        status.task_numbers.clear()
        status.entered_during = None
        if self._anyio_scope is not None:
            self._anyio_scope.__exit__(kind, error, at)
            self._anyio_scope = None
        self._repeat_held_cancellations()
        self.reschedule(None)
        cancellation.scope = status.parent
        cancellation.delivered.discard(status.number)
        if cancellation.interruption is None:
            cancellation.interruption = self._hidden_interruption
        if isinstance(error, asyncio.CancelledError):
            outer = None if status.is_shielded else cancellation.cancelled_scope()
            if outer is not None:
                # The exception continues outwards, and now stands for the outer scope's cancellation.
                cancellation.delivered.add(outer.number)
            elif self.cancel_called:
                is_own = bool(error.args) and error.args[0] is status
                self.cancelled_caught = is_own or task.cancelling() <= self._cancelling_on_entry
        loop.deliver_cancellation(task)
        return self.cancelled_caught and not loop.is_draining


class _FailingScope(CancelScope):
    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> bool:
        is_caught = super().__exit__(kind, error, at)
        if not (is_caught and self._status.has_expired):
            return is_caught
        loop, task = current_task("graft.fail_after")
        if loop.history_version > 0:
            task.cancellation.timed_out_in = task.cancellation.surroundings()
        raise TimeoutError("the deadline of `graft.fail_after` has passed") from error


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

        # The loop of its flow, while branches can be started.
        self._loop: StepLoop | None = None

        # The number of its branches that have not finished.
        self._children = 0

        # The exceptions of its branches and of its block, except cancellations.
        self._errors: list[BaseException] = []

        # The future on which `__aexit__` waits for the last branch.
        self._waiter: asyncio.Future[None] | None = None

        # The `Task.nursery` of its block and branches, and the one that the task had before.
        self._label = ""
        self._outer_label = ""

    def start_soon[*Args](
        self, function: Callable[[*Args], Awaitable[object]], *args: *Args, name: object = None
    ) -> None:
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
        loop, task = current_task("graft.open_nursery")
        self._loop = loop
        self._outer_label = task.nursery
        self._label = f"{task.nursery} {loop.nursery_label()}".lstrip()
        task.nursery = self._label
        self.cancel_scope.__enter__()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None
    ) -> bool:
        loop, task = current_task("graft.open_nursery")
        cancelled: asyncio.CancelledError | None = None
        if isinstance(error, asyncio.CancelledError):
            cancelled = error
        elif error is not None:
            self._errors.append(error)
            if loop.parking is not None:
                loop.parking.note_exception(error, loop.position)
        if error is not None:
            self.cancel_scope.cancel()
        while self._children:
            self._waiter = loop.create_future()
            try:
                await self._waiter  # noqa: ASYNC102 - it waits for the branches even if cancelled
            except asyncio.CancelledError as interruption:  # noqa: ASYNC103 - raised once the branches have stopped
                # A cancellation from outside must not be lost to the nursery's own, which its scope would catch.
                if cancelled is None or cancelled.args == (self.cancel_scope._status,):
                    cancelled = interruption
                self.cancel_scope.cancel()
        self._loop = None
        task.nursery = self._outer_label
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
