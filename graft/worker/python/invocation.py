"""One call of a step's function, inside the app's `around_step` context managers.

Each manager is entered once, where the function runs. There are two mixed cases:

- An async manager around a `def` function is held open by a task on the app's loop, while the thread continues with a
  copy of the context variables that it has set.
- If a `def` function returns an awaitable, as `lambda: client.get(url)` does, its thread waits inside the managers
  while the loop awaits it.
"""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable, Iterator, Sequence
from concurrent.futures import Future
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    AsyncExitStack,
    ExitStack,
    contextmanager,
)
from contextvars import Context as Variables
from contextvars import copy_context
from functools import partial
from typing import Any, NamedTuple

import outcome

from graft.usercode.context import Context
from graft.usercode.outcomes import NoEffect
from graft.usercode.raised_exceptions import as_raised
from graft.worker.python.loop_calls import Call, EventLoop, start_in_thread

AroundStep = Callable[[Context], AbstractContextManager[object] | AbstractAsyncContextManager[object]]
Block = Callable[[Call, Future[Any] | None], None]


class Wrappers(NamedTuple):
    """The `around_step` functions of a step, the outermost first, and the context that they get."""

    functions: Sequence[AroundStep]
    context: Context
    # Called if a manager raises after the function has returned, unless that rules out its effect.
    on_late_error: Callable[[], None]


class Invocation:
    """A step's function, which starts at once: on `loop` if it is async, and otherwise in a thread."""

    def __init__(
        self, function: Callable[[], Any], wrappers: Wrappers | None, loop: EventLoop, *, is_async: bool
    ) -> None:
        wrapped = WrappedFunction(function, wrappers, loop)
        self._wrapped = wrapped
        self._is_async = is_async
        self.call = loop.start(wrapped.run_on_loop) if is_async else start_in_thread(wrapped.run_in_thread)

    def is_in_thread(self) -> bool:
        """Return whether the function is a `def` that has returned no awaitable, so that `cancel` cannot stop it."""
        return not self._is_async and self._wrapped.awaiting is None

    @property
    def was_interrupted(self) -> bool:
        """True if a cancellation has kept a part of the function from starting, or was raised in it."""
        return any(call.was_interrupted or not call.has_started for call in (self.call, self._wrapped.awaiting) if call)

    def cancel(self, *, waits_for_threads: bool) -> None:
        """Cancel the async parts of the function. A thread cannot be interrupted."""
        self._wrapped.is_cancelled = True
        self.call.cancel(waits_for_threads=waits_for_threads)
        if self._wrapped.awaiting is not None:
            self._wrapped.awaiting.cancel(waits_for_threads=waits_for_threads)


class WrappedFunction:
    """A function inside its managers. A thread waits for `loop` with `block`, which the simulator replaces."""

    def __init__(
        self,
        function: Callable[[], Any],
        wrappers: Wrappers | None,
        loop: EventLoop,
        block: Block = Call.block,
    ) -> None:
        self._function = function
        self._wrappers = wrappers
        self._loop = loop
        self._block = block
        self._has_returned = False
        self.is_cancelled = False
        self.awaiting: Call | None = None  # the call that awaits what a `def` function has returned

    async def run_on_loop(self) -> Any:
        async with AsyncExitStack() as stack:
            stack.push(self._report_late_error)
            for manager in self._create_managers():
                if isinstance(manager, AbstractAsyncContextManager):
                    await manager.__aenter__()
                    stack.push_async_exit(partial(_exit_async, manager))
                else:
                    _enter(stack, manager)
            result = self._function()
            return self._show(await result if inspect.isawaitable(result) else result)

    def run_in_thread(self) -> Any:
        with ExitStack() as stack:
            stack.push(self._report_late_error)
            for manager in self._create_managers():
                if isinstance(manager, AbstractAsyncContextManager) and not isinstance(manager, AbstractContextManager):
                    manager = held_on_loop(manager, self._loop, self._block)
                _enter(stack, manager)
            result = self._function()
            return self._show(self._await_from_thread(result) if inspect.isawaitable(result) else result)

    def _create_managers(self) -> Iterator[object]:
        """Yield the managers. Each is created only once the previous one has been entered."""
        if self._wrappers is not None:
            for wrapper in self._wrappers.functions:
                yield wrapper(self._wrappers.context)

    def _show(self, result: Any) -> Any:
        """Make the function's result visible to the managers before they exit, and return it."""
        self._has_returned = True
        if self._wrappers is not None:
            self._wrappers.context._call.result = result
        return result

    def _report_late_error(self, _class: object, error: BaseException | None, _traceback: object) -> None:
        if self._wrappers is None or error is None:
            return
        if self._has_returned and not isinstance(as_raised(error), NoEffect):
            self._wrappers.on_late_error()

    def _await_from_thread(self, awaitable: Awaitable[Any]) -> Any:
        call = self._loop.start(lambda: awaitable)
        self.awaiting = call
        if self.is_cancelled:
            call.cancel()
        self._block(call, None)
        if not call.has_started and inspect.iscoroutine(awaitable):
            awaitable.close()
        return _unwrap_late(call)


def _unwrap_late(call: Call) -> Any:
    """Return the result of a call that a running step has made. If it never started, the step still has."""
    if not call.has_started:
        raise RuntimeError("the step was stopped, or the app's event loop is closed")
    return call.result().unwrap()


def _enter(stack: ExitStack | AsyncExitStack, manager: object) -> None:
    """Enter a manager that cannot suppress an exception, since the step would then have no result."""
    if not isinstance(manager, AbstractContextManager):
        raise TypeError(
            f"an `around_step` function returned a {type(manager).__name__}, not a context manager: "
            "decorate it with `@contextmanager` or `@asynccontextmanager`"
        )
    manager.__enter__()
    stack.push(partial(_exit, manager))


def _exit(manager: AbstractContextManager[object], *exception: Any) -> None:
    manager.__exit__(*exception)


async def _exit_async(manager: AbstractAsyncContextManager[object], *exception: Any) -> None:
    await manager.__aexit__(*exception)


@contextmanager
def held_on_loop(
    manager: AbstractAsyncContextManager[object], loop: EventLoop, block: Block = Call.block
) -> Iterator[None]:
    """Hold an async manager open, in a task of `loop`, while this thread runs the block."""
    entered = Future[Variables]()
    left = Future[outcome.Outcome[None]]()

    async def hold() -> None:
        async with manager:
            entered.set_result(copy_context())
            await loop.wait_for(left)
            left.result().unwrap()

    call = loop.start(hold)
    block(call, entered)
    if not entered.done():
        _unwrap_late(call)
    for variable, value in entered.result().items():
        variable.set(value)
    try:
        yield
    except BaseException as error:
        left.set_result(outcome.Error(error))
        raise
    else:
        left.set_result(outcome.Value(None))
    finally:
        block(call, None)
        call.result().unwrap()
