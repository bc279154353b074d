"""The awaitable that a task, a flow or a built-in step returns inside an async flow.

A step's arguments are encoded when it is created, so later mutations do not affect it. It starts when it is awaited.
"""

from __future__ import annotations

import asyncio
import sys
import types
from collections.abc import Coroutine, Generator
from typing import Any, Final, NoReturn, Self

from graft.async_flows import interpreter
from graft.async_flows.cancellation import CancelStatus, cancelled_error
from graft.async_flows.exceptions import with_origin
from graft.async_flows.loop import StepWaiter, Task
from graft.async_flows.pending import CallOutcome, Delay, Sleep, StepCall
from graft.async_flows.scopes import to_seconds
from graft.async_flows.signatures import split_call
from graft.async_flows.specs import UNDO_PREFIX, StepSpec, Undo
from graft.async_flows.step_loop import StepLoop, current_task
from graft_dsl.python.options import without_using
from graft_dsl.python.snapshots import snapshot

# The methods of a step in a `def` flow that an async flow does not have, and their alternatives.
_PYTHON_INSTEAD: Final = {
    "after": "await the other step first",
    "when": "use `if`",
    "repeat": "use `while`",
    "catch": "use `try` and `except`",
    "on_failure": "use `try` and `except`",
}


class FlowAwaitable(Coroutine[Any, Any, Any]):
    """A coroutine that fails its flow if it is never awaited, or is used as if it were its result.

    It is a coroutine because `asyncio.create_task` accepts no other awaitable. Its hash is the same in every replay,
    because `asyncio.as_completed` puts it in a set. Its attributes are private, so that none hides a forgotten `await`.
    """

    def __init__(self, loop: StepLoop, name: str) -> None:
        self._loop = loop
        self._name = name
        # The coroutine of `_run`, once this has been awaited.
        self._coroutine: Coroutine[Any, Any, Any] | None = None
        self._number = loop.unawaited.add(name, loop.user_line(), loop.cancellations)
        # asyncio shows this in the `repr` of a task.
        self.__qualname__ = name

    def _run(self) -> Coroutine[Any, Any, Any]:
        """Return the coroutine that does the work."""
        raise NotImplementedError

    def __hash__(self) -> int:
        return self._number

    def __repr__(self) -> str:
        return f"<step {self._name}, not awaited>"

    def __del__(self) -> None:
        self._loop.unawaited.mark_dropped(self._number)

    # Uses that show a forgotten `await`

    def _refuse_use(self, *_: object) -> NoReturn:
        problem = f"the result of `{self._name}` is used before it is awaited"
        self._loop.refuse(problem, f"write `await {self._name}(…)`")

    __getitem__ = __iter__ = __format__ = _refuse_use

    def __bool__(self) -> bool:
        if not interpreter.is_in_asyncio(sys._getframe(1)):
            self._refuse_use()
        return True

    def __getattr__(self, name: str) -> NoReturn:
        if name in _PYTHON_INSTEAD:
            self._loop.refuse(f"`.{name}()` is for flows that are not async", _PYTHON_INSTEAD[name])
        hint = f"to read a field of its result, write `(await {self._name}(…)).{name}`"
        raise AttributeError(f"the step `{self._name}` has no `{name}`; {hint}")

    # The interface of a coroutine

    def _started(self) -> Coroutine[Any, Any, Any]:
        if self._coroutine is None:
            self._loop.unawaited.mark_awaited(self._number)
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


def check_awaited(value: object) -> None:
    """Fail the flow if a value that it passes on is a step instead of that step's result."""
    if isinstance(value, FlowAwaitable):
        value._refuse_use()


class Step(FlowAwaitable):
    """One step, which starts when it is awaited."""

    def __init__(self, loop: StepLoop, call: StepCall | Sleep) -> None:
        super().__init__(loop, call.spec.name)
        self._call = call

    def undo(self, function: Any, /, *args: Any, **kwargs: Any) -> Self:
        """Register a compensation. See `graft.Planned.undo`."""
        if self._coroutine is not None:
            raise RuntimeError("`.undo()` must be called before the step is awaited")
        spec = self._call.spec
        if spec.undo is not None:
            self._loop.refuse(f"`{spec.name}` already has an `.undo()`", "combine the compensations into one function")
        if isinstance(function, dict) or not callable(function):
            spec.undo = Undo(snapshot(function), {}, has_arguments=False)
            return self
        function, kwargs = without_using(function, kwargs)
        undecorated = getattr(function, "function", function)
        arguments, options = split_call(undecorated, args, kwargs, is_partial=not args)
        spec.undo = Undo(function, options, has_arguments=bool(args))
        added = spec.add_arguments({UNDO_PREFIX + name: value for name, value in arguments.items()})
        if isinstance(self._call, StepCall):
            _store_arguments(self._loop, self._call, added)
        return self

    def _run(self) -> Coroutine[Any, Any, Any]:
        return await_call(self._loop, self._call)


def prepare_call(loop: StepLoop, spec: StepSpec) -> StepCall | Sleep:
    """Return the call for a step, with its arguments encoded. It has not started."""
    line = loop.user_line()
    if spec.is_plain_sleep and spec.payload is not None:
        return Sleep(line=line, spec=spec, delay=Delay(to_seconds(spec.payload)))
    loop.allows_pickle |= spec.allows_pickle
    call = StepCall(line=line, spec=spec)
    _store_arguments(loop, call, dict(spec.arguments))
    return call


def _store_arguments(loop: StepLoop, call: StepCall, arguments: dict[str, Any]) -> None:
    for name, value in arguments.items():
        param = loop.services.secret_param(value)
        if param is not None:
            call.spec.bind_param(name, param)
        elif not loop.is_draining:
            check_awaited(value)
            call.arguments[name] = loop.store_argument(name, value, f" of `{call.spec.name}`")


async def await_call(loop: StepLoop, call: StepCall | Sleep) -> Any:
    """Start a call, block until its `finish` event is delivered, and return its result or raise its exception."""
    _, task = current_task(call.spec.name)
    cancellation = task.cancellation
    if cancellation.interruption is not None or cancellation.cancelled_scope() is not None:
        # After a `throw`, `sys.exception()` misses what the outer frames are handling, until the task has yielded.
        await _yield_to_loop()
        pending = cancellation.pending()
        if pending is not None:
            raise with_origin(pending, loop.cancelled_at)

    # If this is not None, the call is cleanup, and the cancellation that it follows does not interrupt it.
    handled = None
    if task.cancelling() or cancellation.cancelled_scope() is not None:
        handled = cancellation.handled()

    # The messages of the cancellations that arrive while the call is pending.
    messages: list[object] = []

    def on_cancel(message: object) -> None:
        if not (_is_repeated(message, handled) or message in messages):
            messages.append(message)
            loop.cancel_call(call)

    call.waiter = StepWaiter(loop, on_cancel)
    call.locate(task)
    loop.start_call(call, task)
    try:
        outcome: CallOutcome = await call.waiter
    finally:
        # The waiter refers to the call through `on_cancel`, which would be a reference cycle.
        call.waiter = None
    task.frontier = {call.ordinal: None}

    if messages:
        cancelled = with_origin(cancelled_error(_furthest(messages, task)), call.cancelled_at)
        if outcome.error is not None:
            # The step has failed while it was being stopped. Its class may override `__setattr__`.
            vars(BaseException)["__context__"].__set__(outcome.error, cancelled)
        elif outcome.is_irrevocable:
            # The flow gets the result, and the cancellation at its next `await`.
            if cancellation.cancelled_scope() is not None:
                cancellation.delivered.clear()
                loop.deliver_cancellation(task)
        else:
            raise cancelled
    if outcome.error is not None:
        loop.has_failed_call = True
        raise outcome.error
    return outcome.value


@types.coroutine
def _yield_to_loop() -> Generator[None]:
    yield


def _is_repeated(message: object, handled: asyncio.CancelledError | None) -> bool:
    """Return whether a cancellation predates the cleanup that is handling `handled`, and so does not interrupt it."""
    if handled is None:
        return False
    if isinstance(message, CancelStatus):
        return message.entered_during is not handled
    return interpreter.is_from_anyio(message) and handled.args == (message,)


def _furthest(messages: list[object], task: Task) -> object:
    """Choose which of a step's cancellations it raises. Only Graft's scopes raise theirs again later."""
    foreign = [message for message in messages if not isinstance(message, CancelStatus)]
    if not foreign:
        return messages[0]
    scope = task.cancellation.overruling_scope()
    if scope is not None and interpreter.is_from_anyio(foreign[0]):
        # anyio recognizes its own cancellation by the message, and would not let it pass to the outer scope.
        return scope
    return foreign[0]
