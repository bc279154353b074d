"""The awaitables that tasks, flows and built-in steps return inside an async flow.

A step's arguments are encoded when it is created, so later mutations do not affect it. It starts when it is awaited.
"""

from __future__ import annotations

import asyncio
import sys
import types
from collections.abc import Callable, Coroutine, Generator, Mapping
from typing import TYPE_CHECKING, Any, Final, NoReturn, Self

from graft.async_flows import scopes
from graft.async_flows.exceptions import with_origin
from graft.async_flows.loop import ANYIO_MESSAGE, StepWaiter, Task

if TYPE_CHECKING:
    from graft.async_flows.execution import Execution, PendingCall

_PYTHON_INSTEAD: Final = {
    "after": "await the other step first",
    "when": "use `if`",
    "repeat": "use `while`",
    "catch": "use `try` and `except`",
    "on_failure": "use `try` and `except`",
}


class _Awaitable(Coroutine[Any, Any, Any]):
    """A coroutine that fails its flow if it is never awaited, and has a deterministic hash."""

    def __init__(self, execution: Execution, name: str) -> None:
        self._execution, self._name = execution, name
        self._coroutine: Coroutine[Any, Any, Any] | None = None
        self._number = execution.step_created(name)
        self.__qualname__ = name  # asyncio shows it

    def __hash__(self) -> int:
        return self._number

    def __repr__(self) -> str:
        return f"<step {self._name}, not awaited>"

    def __del__(self) -> None:
        self._execution.step_dropped(self._number)

    def _unawaited(self, *_: Any) -> NoReturn:
        self._execution.refuse(
            f"the result of `{self._name}` is used before it is awaited", f"write `await {self._name}(…)`"
        )

    __getitem__ = __iter__ = __format__ = _unawaited

    def __bool__(self) -> bool:
        if not sys._getframe(1).f_globals.get("__name__", "").startswith("asyncio."):  # the `repr` of a task tests it
            self._unawaited()
        return True

    def __getattr__(self, name: str) -> Any:
        if name in _PYTHON_INSTEAD:
            self._execution.refuse(f"`.{name}()` is for flows that are not async", _PYTHON_INSTEAD[name])
        hint = f"; to read a field of its result, write `(await {self._name}(…)).{name}`"
        raise AttributeError(f"the step `{self._name}` has no `{name}`{hint}")

    def _run(self) -> Coroutine[Any, Any, Any]:
        raise NotImplementedError

    def _started(self) -> Coroutine[Any, Any, Any]:
        if self._coroutine is None:
            self._execution.step_awaited(self._number)
            self._coroutine = self._run()
        return self._coroutine

    def __await__(self) -> Generator[Any, Any, Any]:
        if self._coroutine is not None:
            raise RuntimeError(f"the step `{self._name}` was awaited twice: keep its result, or call it again")
        return self._started().__await__()

    def send(self, value: Any) -> Any:
        return self._started().send(value)

    def throw(self, *error: Any) -> Any:
        return self._started().throw(*error)

    def close(self) -> None:
        self._started().close()


class Step(_Awaitable):
    def __init__(self, execution: Execution, call: PendingCall) -> None:
        super().__init__(execution, call.spec.name)
        self._call = call

    def undo(self, function: Any, /, *args: Any, **kwargs: Any) -> Self:
        """Register a compensation. See `graft.Planned.undo`."""
        if self._coroutine is not None:
            raise RuntimeError("`.undo()` must be called before the step is awaited")
        self._execution.add_arguments(self._call, self._call.spec.add_undo(function, args, kwargs))
        return self

    def _run(self) -> Coroutine[Any, Any, Any]:
        return _run_step(self._execution, self._call)


@types.coroutine
def _yield() -> Generator[None]:
    yield


async def _run_step(execution: Execution, call: PendingCall) -> Any:
    loop, task = scopes.current_task(call.spec.name)
    if task.interruption or scopes.cancelled_scope(task):
        await _yield()  # after a `throw`, `sys.exception()` misses what the outer frames are handling
        if (cancelled := scopes.pending_cancellation(task)) is not None:
            raise with_origin(cancelled, execution.cancelled_at)
    handled = scopes.handled_cancellation() if task.cancelling() or scopes.cancelled_scope(task) else None
    messages: list[Any] = []

    def on_cancel(message: Any) -> None:
        if not (_is_repeated(message, handled) or message in messages):
            messages.append(message)
            execution.cancel_call(call)

    call.waiter = StepWaiter(loop, on_cancel)
    call.locate(task)
    execution.start_call(call, task)
    outcome = await call.waiter
    if outcome.ordinal:
        task.frontier = {outcome.ordinal: None}
    if messages:
        cancelled = with_origin(scopes.cancellation(_furthest(messages)), call.cancelled_at)  # type: ignore[assignment]
        assert cancelled is not None
        if outcome.error is not None and not outcome.is_cancelled:
            BaseException.__context__.__set__(outcome.error, cancelled)  # type: ignore[union-attr]
        elif outcome.is_irrevocable:
            scopes.deliver(loop, task, again=True)
        else:
            raise cancelled
    if outcome.error is not None:
        raise outcome.error
    return outcome.value


def _is_repeated(message: Any, handled: asyncio.CancelledError | None) -> bool:
    """Return whether a cancellation predates the cleanup that is handling `handled`, and so does not interrupt it."""
    if handled is None:
        return False
    if isinstance(message, scopes.CancelScope):
        return message.entered_during is not handled
    return isinstance(message, str) and message.startswith(ANYIO_MESSAGE) and handled.args == (message,)


def _furthest(messages: list[Any]) -> Any:
    """Choose among the cancellations of one step. Only Graft's scopes raise theirs again later."""
    return next((message for message in messages if not isinstance(message, scopes.CancelScope)), messages[0])


class Map(_Awaitable):
    """The steps of `.map()`. Its result is a list or a dict, like its items."""

    def __init__(
        self, execution: Execution, name: str, steps: Mapping[Any, Step], is_dict: bool, options: Mapping[str, Any]
    ) -> None:
        super().__init__(execution, name)
        self._steps, self._is_dict = steps, is_dict
        self._width, tolerate = options.get("max_parallel") or len(steps), options.get("tolerate", 0)
        self._tolerance = len(steps) * int(tolerate[:-1]) // 100 if isinstance(tolerate, str) else tolerate
        for step in steps.values():
            execution.step_awaited(hash(step))

    def undo(self, function: Any, /, *args: Any, **kwargs: Any) -> Self:
        """Register a compensation for each item. See `graft.Planned.undo`."""
        for step in self._steps.values():
            step.undo(function, *args, **kwargs)
        return self

    async def _run(self) -> Any:
        results, errors = dict.fromkeys(self._steps), list[Exception]()
        remaining = iter(self._steps.items())

        async def work(cancel: Callable[[], None]) -> None:
            for key, step in remaining:
                try:
                    results[key] = await step
                except Exception as error:
                    errors.append(error)
                    if len(errors) > self._tolerance:
                        return cancel()

        async with scopes.open_nursery() as nursery:
            for _ in range(min(self._width, len(self._steps))):
                nursery.start_soon(work, nursery.cancel_scope.cancel)
        if len(errors) > self._tolerance:
            raise errors[0]
        return results if self._is_dict else list(results.values())


def interrupt_creator(execution: Execution, task: Task) -> None:
    """Cancel a task again if it has swallowed a scope's cancellation, and now starts tasks outside the scope."""
    if scopes.cancelled_scope(task) and scopes.handled_cancellation() is None:
        scopes.deliver(execution, task, again=True)
