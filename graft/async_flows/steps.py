"""The awaitables that tasks, flows and built-in steps return inside an async flow.

A step's arguments are encoded when it is created, so later mutations do not affect it. It starts when it is awaited.
"""

from __future__ import annotations

import asyncio
import sys
import types
from collections.abc import Callable, Coroutine, Generator, Mapping
from itertools import count, islice
from typing import Any, Final, NamedTuple, NoReturn, Protocol, Self

from attrs import define

from graft.async_flows import scopes
from graft.async_flows.exceptions import FlowError, origin_of, with_origin
from graft.async_flows.loop import FlowLoop, StepWaiter, Surroundings, Task, is_from_anyio
from graft.plan.calls import MAX_TEXT, Call
from graft.values import Decoder

MAX_EDGES: Final = 200  # drawn into one call
_PYTHON_INSTEAD: Final = {
    "after": "await the other step first",
    "when": "use `if`",
    "repeat": "use `while`",
    "catch": "use `try` and `except`",
    "on_failure": "use `try` and `except`",
}


class StepSpec(Protocol):
    """A step as the flow wrote it (`graft_dsl.python.calls`)."""

    name: str
    arguments: dict[str, Any]
    duration: Any  # of a plain sleep, or else None
    closure: Any  # the function and the context of an inline step, or else None

    @property
    def allows_pickle(self) -> bool: ...

    @property
    def is_signal(self) -> bool: ...

    @property
    def converts_result(self) -> bool: ...

    def identity(self) -> str: ...

    def summary(self) -> str: ...

    def add_undo(self, function: Any, args: tuple[Any, ...], kwargs: dict[str, Any]) -> dict[str, Any]: ...

    def bind_param(self, argument: str, param: str) -> None: ...

    def restore(self, value: Any, decoder: Decoder) -> Any: ...


class CallOutcome(NamedTuple):
    ordinal: int
    value: Any = None
    error: BaseException | None = None
    is_cancelled: bool = False
    is_irrevocable: bool = False


@define(eq=False)
class PendingCall:
    """A call that has not finished. It is awaited through `waiter`, unless it is the `timer` of a callback."""

    spec: Any
    stored: dict[str, Any]  # its arguments, until it is recorded
    line: str
    record: Call | None = None
    ordinal: int = 0  # once it is recorded
    path: str = ""
    cancelled_at: int = 0
    waiter: StepWaiter | None = None
    timer: asyncio.TimerHandle | None = None
    task: Task | None = None  # that has set the timer
    surroundings: Surroundings | None = None  # of the timeout block whose deadline the timer is
    nursery: str = ""
    after: tuple[int, ...] = ()
    replayed_ms: int | None = None  # the length that this replay gave a sleep, if that is not the recorded one

    @property
    def is_timer(self) -> bool:
        """True for a plain sleep or a timer of the loop, which need no template."""
        return self.timer is not None or self.spec.duration is not None

    def locate(self, task: Task | None) -> None:
        """Note where in the graph a task makes the call."""
        if task is not None:
            self.nursery, self.after = task.nursery[:MAX_TEXT], tuple(islice(task.frontier, MAX_EDGES))

    def describe(self) -> str:
        assert self.record is not None
        return describe_call(self.record)


def describe_call(call: Call) -> str:
    return f"{call.name}({call.summary}) at {call.line}"


class StepLoop(FlowLoop):
    """An event loop that knows which steps have been awaited. A subclass records their calls."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self.cancelled_at = 0  # the position of the latest cancellation of a call
        self.has_failed_call = False
        self._numbers = count(1)
        self._unawaited: dict[int, tuple[str, str, int]] = {}  # name, line, and `cancellations` when it was created
        self._dropped: list[int] = []

    def add_arguments(self, call: PendingCall, arguments: dict[str, Any]) -> None:
        raise NotImplementedError

    def start_call(self, call: PendingCall, task: Task | None) -> None:
        raise NotImplementedError

    def cancel_call(self, call: PendingCall) -> None:
        raise NotImplementedError

    def map(self, name: str, items: Mapping[Any, Step], is_dict: bool, options: Mapping[str, Any]) -> Map:
        return Map(self, name, items, is_dict, options)

    def task_created(self, creator: Task) -> None:
        """Cancel a task again if it has swallowed a scope's cancellation, and now starts tasks outside the scope."""
        if scopes.cancelled_scope(creator) and scopes.handled_cancellation(creator) is None:
            scopes.deliver(self, creator, again=True)

    def has_overruling_scope(self, task: Task) -> bool:
        return scopes.overruling_scope(task) is not None

    def step_created(self, name: str) -> int:
        number = next(self._numbers)
        self._unawaited[number] = (name, self.user_line(), self.cancellations)
        return number

    def step_awaited(self, number: int) -> None:
        self._unawaited.pop(number, None)

    def step_dropped(self, number: int) -> None:
        if number in self._unawaited:
            self._dropped.append(number)

    def coroutine_dropped(self, name: str, line: str) -> None:
        # After an error or a cancellation, only a coroutine that is dropped where it was created is surely a mistake.
        if line == self.user_line() or not (self.cancellations or self.has_failed_call or sys.exception()):
            self._unawaited[number := next(self._numbers)] = (name, line, self.cancellations)
            self._dropped.append(number)

    def find_unawaited(self) -> FlowError | None:
        """Return the error for a step that was not awaited, unless a cancellation may have prevented that."""
        numbers, self._dropped = self._dropped if self.tasks else list(self._unawaited), []
        for name, line, cancellations in map(self._unawaited.pop, numbers):
            if cancellations == self.cancellations:
                hint = f"write `await {name}(…)`, or run it concurrently with `nursery.start_soon({name}, …)`"
                return FlowError(f"the call of `{name}` at {line} was never awaited", hint=hint)
        return None


class _Awaitable(Coroutine[Any, Any, Any]):
    """A coroutine that fails its flow if it is never awaited, and has a deterministic hash."""

    def __init__(self, execution: StepLoop, name: str) -> None:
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
    def __init__(self, execution: StepLoop, call: PendingCall) -> None:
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


async def _run_step(execution: StepLoop, call: PendingCall) -> Any:
    loop, task = scopes.current_task(call.spec.name)
    if task.interruption or scopes.cancelled_scope(task):
        await _yield()  # after a `throw`, `sys.exception()` misses what the outer frames are handling
        if (cancelled := scopes.pending_cancellation(task)) is not None:
            raise with_origin(cancelled, execution.cancelled_at)
    handled = scopes.handled_cancellation(task) if task.cancelling() or scopes.cancelled_scope(task) else None
    messages: list[Any] = []

    def on_cancel(message: Any) -> None:
        if not (_is_repeated(message, handled) or message in messages):
            messages.append(message)
            execution.cancel_call(call)

    call.waiter = StepWaiter(loop, on_cancel)
    call.locate(task)
    execution.start_call(call, task)
    try:
        outcome = await call.waiter
    finally:
        call.waiter = None  # a cycle
    if outcome.ordinal:
        task.frontier = {outcome.ordinal: None}
    if messages:
        cancelled = with_origin(scopes.cancellation(_furthest(messages, task)), call.cancelled_at)  # type: ignore[assignment]
        assert cancelled is not None
        if outcome.error is not None and not outcome.is_cancelled:
            BaseException.__context__.__set__(outcome.error, cancelled)  # type: ignore[union-attr]
        elif outcome.is_irrevocable:
            scopes.deliver(loop, task, again=True)
        else:
            raise cancelled
    if outcome.error is not None:
        execution.has_failed_call = True
        raise outcome.error
    return outcome.value


def _is_repeated(message: Any, handled: asyncio.CancelledError | None) -> bool:
    """Return whether a cancellation predates the cleanup that is handling `handled`, and so does not interrupt it."""
    if handled is None:
        return False
    if isinstance(message, scopes.CancelScope):
        return message.entered_during is not handled
    return is_from_anyio(message) and handled.args == (message,)


def _furthest(messages: list[Any], task: Task) -> Any:
    """Choose among the cancellations of one step. Only Graft's scopes raise theirs again later."""
    message = next((message for message in messages if not isinstance(message, scopes.CancelScope)), messages[0])
    # anyio recognizes its own cancellation by the message, and would not let it pass to the outer scope.
    if is_from_anyio(message) and (scope := scopes.overruling_scope(task)) is not None:
        return scope
    return message


class Map(_Awaitable):
    """The steps of `.map()`. Its result is a list or a dict, like its items."""

    def __init__(
        self, execution: StepLoop, name: str, steps: Mapping[Any, Step], is_dict: bool, options: Mapping[str, Any]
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
        results, errors = dict.fromkeys(self._steps), list[BaseException]()
        remaining = iter(self._steps.items())

        async def work(cancel: Callable[[], None]) -> None:
            for key, step in remaining:
                try:
                    results[key] = await step
                except asyncio.CancelledError:
                    raise
                except BaseException as error:
                    if origin_of(error) is None and not isinstance(error, Exception):  # no task has raised it
                        raise
                    errors.append(error)
                    if len(errors) > self._tolerance:
                        return cancel()

        async with scopes.open_nursery() as nursery:
            for _ in range(min(self._width, len(self._steps))):
                nursery.start_soon(work, nursery.cancel_scope.cancel)
        if len(errors) > self._tolerance:
            raise errors[0]
        return results if self._is_dict else list(results.values())
