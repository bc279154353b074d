"""`graft.step`, which makes a closure a step of an async flow."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextvars import copy_context
from typing import Any, TypeVar, overload

from graft.errors import UsageError
from graft_dsl.python import calls
from graft_dsl.python.recording import in_async_flow
from graft_dsl.python.steps import task

R = TypeVar("R")


@task
def inline(key: Any = None) -> Any:
    """The target in the template of an inline step. Its attempts get that of the flow instead."""
    raise NotImplementedError


@overload
def step(name: str, function: Callable[..., Awaitable[R]], /, *, key: Any = None, **options: Any) -> Awaitable[R]: ...
@overload
def step(name: str, function: Callable[..., R], /, *, key: Any = None, **options: Any) -> Awaitable[R]: ...
def step(name: str, function: Callable[..., Any], /, *, key: Any = None, **options: Any) -> Any:
    """Run a closure as a step of an async flow, and record its result. Prefer a task where you can define one.

    The closure runs in the process that has the flow's function, on a real asyncio loop or, if it is not async, in a
    thread. A replay does not run it, so the flow must not rely on anything but its result.

    Args:
        name: The name of the step.
        function: A function without parameters, or with only `ctx`.
        key: A value that has to be the same on replay, in place of a task's arguments.
        **options: Step options, such as `retry`, `timeout` and `effect`.

    Example::

        reply = await graft.step("ask", lambda: client.complete(prompt), key=prompt, retry=Retry(3))
    """
    if not in_async_flow():
        raise UsageError("`graft.step` was called outside an async flow", hint="call the function directly")
    if not callable(function):
        getattr(function, "close", lambda: None)()
        raise TypeError("`graft.step` takes a function: write `lambda: f(x)`, not `f(x)`")
    spec = calls.StepSpec(name, inline, options, closure=(function, copy_context()))
    spec.add_arguments({} if key is None else {"key": key})
    return calls.call_inline(spec)
