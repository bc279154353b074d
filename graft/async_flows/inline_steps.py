"""`graft.step`, which makes a closure a step of an async flow."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextvars import copy_context
from typing import Any, Final, cast, overload

from graft.async_flows import current
from graft.async_flows.calls import create_step, refuse_options
from graft.async_flows.captures import captured_values
from graft.async_flows.specs import Closure, StepSpec
from graft.errors import UsageError
from graft.stored_names import keep_released_names
from graft_dsl.python.recording import in_async_flow
from graft_dsl.python.steps import task

# A closure runs where its coroutine is, and has no code that a cache could identify.
_REFUSED_OPTIONS: Final = ("cache", "event_loop", "executor", "executor_options", "isolation")


@task
def inline(key: Any = None) -> Any:
    """The target in the template of an inline step. Its attempts get that of the flow instead."""
    raise NotImplementedError


@overload
def step[R](
    name: str, function: Callable[..., Awaitable[R]], /, *, key: Any = None, **options: Any
) -> Awaitable[R]: ...
@overload
def step[R](name: str, function: Callable[..., R], /, *, key: Any = None, **options: Any) -> Awaitable[R]: ...
def step(name: str, function: Callable[..., Any], /, *, key: Any = None, **options: Any) -> Awaitable[Any]:
    """Run a closure as a step of an async flow, and record its result. Prefer a task where you can define one.

    The closure runs in the process that has the flow's function, on a real asyncio loop or, if it is not async, in a
    thread. A replay does not run it, so the flow must not rely on anything but its result.

    Args:
        name: The name of the step.
        function: A function without parameters, or with only `ctx`.
        key: A value that has to be the same on replay, in place of a task's arguments. By default, it is the
            strings, numbers, frozen records and other immutable values that the closure has captured.
        **options: Step options, such as `retry`, `timeout` and `effect`.

    Example::

        reply = await graft.step("ask", lambda: client.complete(prompt), key=prompt, retry=Retry(3))
    """
    if not in_async_flow():
        raise UsageError("`graft.step` was called outside an async flow", hint="call the function directly")
    if not callable(cast("object", function)):
        getattr(function, "close", lambda: None)()
        raise TypeError("`graft.step` takes a function: write `lambda: f(x)`, not `f(x)`")
    spec = StepSpec(name, inline, options, closure=Closure(function, copy_context()))
    if key is None:
        spec.captured = captured_values(function, current.running_loop())
    else:
        spec.add_arguments({"key": key})
    for option in _REFUSED_OPTIONS:
        if option in options:
            refuse_options(f"an inline step cannot have `{option}`", "move the function into a `@task`")
    return create_step(spec)


keep_released_names(__name__)
