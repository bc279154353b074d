"""The awaitable that a task, a flow or a built-in step returns inside an async flow.

A step's arguments are encoded when it is created, so later mutations do not affect it. It starts when it is awaited.
"""

from __future__ import annotations

import asyncio
import sys
import types
from collections.abc import Callable, Coroutine, Generator
from typing import Any, Final, NoReturn, Self

from graft.async_flows import current, interpreter
from graft.async_flows.cancellation import CancelStatus, cancelled_error
from graft.async_flows.exceptions import with_origin
from graft.async_flows.loop import StepWaiter, Task
from graft.async_flows.pending import CallOutcome, Delay, Sleep, StepCall
from graft.async_flows.signatures import split_call
from graft.async_flows.specs import UNDO_PREFIX, StepSpec, Undo
from graft.async_flows.step_loop import StepLoop, current_task
from graft.async_flows.unwinding import note_failure
from graft.plan.defaults import DEFAULTS_ARGUMENT, default_values, without_marks
from graft.plan.durations import to_seconds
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

    def undo(self, function: Callable[..., Any] | dict[str, Any], /, *args: Any, **kwargs: Any) -> Self:
        """Register a compensation. See `graft.Planned.undo`."""
        if self._coroutine is not None:
            raise RuntimeError("`.undo()` must be called before the step is awaited")
        spec = self._call.spec
        if spec.undo is not None:
            self._loop.refuse(f"`{spec.name}` already has an `.undo()`", "combine the compensations into one function")
        if not callable(function):
            spec.undo = Undo(snapshot(function), {}, has_arguments=False)
            return self
        task, kwargs = without_using(function, kwargs)
        undecorated = getattr(task, "function", task)
        arguments, options = split_call(undecorated, args, kwargs, is_partial=not args)
        spec.undo = Undo(task, options, has_arguments=bool(args))
        added = spec.add_arguments({UNDO_PREFIX + name: value for name, value in arguments.items()})
        if isinstance(self._call, StepCall):
            _store_arguments(self._loop, self._call, added)
        return self

    def _run(self) -> Coroutine[Any, Any, Any]:
        return await_call(self._loop, self._call)


def prepare_call(loop: StepLoop, spec: StepSpec) -> StepCall | Sleep:
    """Return the call for a step, with its arguments encoded. It has not started."""
    spec.annotation = current.annotation.get()
    # The lines inside an agent's library would mean nothing to a user.
    line = loop.user_line() if spec.annotation is None else loop.project_line()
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
            stored = loop.store_argument(name, value, f" of `{call.spec.name}`")
            call.arguments[name] = _move_marks(call, stored) if loop.services.release else stored


def _move_marks(call: StepCall, stored: Any) -> Any:
    """Move the marks of an argument to its call, where they do not change the digest, and return the rest."""
    defaults = default_values(stored)
    for reference, fields in defaults.items():
        call.marks.setdefault(DEFAULTS_ARGUMENT, {}).setdefault(reference, {}).update(fields)
    return without_marks(stored)


async def await_call(loop: StepLoop, call: StepCall | Sleep) -> object:
    """Start a call, block until its `finish` event is delivered, and return its result or raise its exception."""
    _, task = current_task(call.spec.name)
    if loop.on_await is not None:
        loop.on_await(call)
    await _raise_if_cancelled(loop, task)

    requests = _CancelRequests(loop, task, call)
    call.waiter = StepWaiter(loop, requests.add)
    call.locate(task)
    loop.start_call(call, task)
    try:
        # `StepLoop.finish_call` completes this, and nothing else does: a cancellation only asks the engine to stop.
        outcome: CallOutcome = await call.waiter
    finally:
        # The waiter refers back to the call, which would be a reference cycle.
        call.waiter = None
    task.frontier = {call.ordinal: None}

    cancelled = requests.exception()
    if outcome.error is not None:
        if cancelled is not None:
            # The step has failed while it was being stopped. Its class may override `__setattr__`.
            vars(BaseException)["__context__"].__set__(outcome.error, cancelled)
        loop.has_failed_call = True
        note_failure(task, outcome.error)
        raise outcome.error
    if cancelled is not None and not outcome.is_irrevocable:
        raise cancelled
    if cancelled is not None and task.cancellation.cancelled_scope() is not None:
        # The flow gets this result, and the cancellation at its next `await`.
        task.cancellation.delivered.clear()
        loop.deliver_cancellation(task)
    return outcome.value


async def _raise_if_cancelled(loop: StepLoop, task: Task) -> None:
    """Raise CancelledError instead of starting a step in a task that is being cancelled, unless the step is cleanup."""
    cancellation = task.cancellation
    if cancellation.interruption is None and cancellation.cancelled_scope() is None:
        return
    # After a `throw`, `sys.exception()` misses what the outer frames are handling, until the task has yielded.
    await _yield_to_loop()
    pending = cancellation.pending()
    if pending is not None:
        raise with_origin(pending, loop.cancelled_at)


@types.coroutine
def _yield_to_loop() -> Generator[None]:
    yield


class _CancelRequests:
    """The cancellations that reach a task while it awaits one call. Several can, since the call takes time to stop."""

    def __init__(self, loop: StepLoop, task: Task, call: StepCall | Sleep) -> None:
        self._loop = loop
        self._task = task
        self._call = call

        # The cancellation for which the call is cleanup, if it is. That one does not interrupt it.
        self._cleanup_for: asyncio.CancelledError | None = None
        if task.cancelling() or task.cancellation.cancelled_scope() is not None:
            self._cleanup_for = task.cancellation.handled()

        # The messages of the others, in order. That of one of Graft's scopes is its `CancelStatus`.
        self._messages: list[object] = []

    def add(self, message: object) -> None:
        if not (self._predates_cleanup(message) or message in self._messages):
            self._messages.append(message)
            self._loop.cancel_call(self._call)

    def _predates_cleanup(self, message: object) -> bool:
        if self._cleanup_for is None:
            return False
        if isinstance(message, CancelStatus):
            return message.entered_during is not self._cleanup_for
        return interpreter.is_from_anyio(message) and self._cleanup_for.args == (message,)

    def exception(self) -> BaseException | None:
        """Return the one CancelledError that stands for all the requests, or None if there was none."""
        if not self._messages:
            return None
        return with_origin(cancelled_error(self._choose_message()), self._call.cancelled_at)

    def _choose_message(self) -> object:
        # Graft's scopes raise their cancellation again later, so those of asyncio and anyio come first.
        foreign = [message for message in self._messages if not isinstance(message, CancelStatus)]
        if not foreign:
            return self._messages[0]
        scope = self._task.cancellation.overruling_scope()
        if scope is not None and interpreter.is_from_anyio(foreign[0]):
            # anyio recognizes its own cancellation by the message, and would not let it pass to the outer scope.
            return scope
        return foreign[0]
