"""The function that an inline step calls (`graft.step`)."""

from __future__ import annotations

import asyncio
import contextvars
import inspect
from collections.abc import Awaitable, Callable
from typing import Any, Final

from graft.async_flows import current as current_flow
from graft.usercode.context import Context
from graft.usercode.functions import PythonFunction, inspect_function
from graft.utilities.type_hints import signature
from graft.worker.python.current_step import current
from graft.worker.python.lost_changes import captured_variables, warn_of_changes

_OWN_VARIABLES: Final = (current_flow.running, current)


def closure_function(target: str, function: Callable[..., Any], context: contextvars.Context) -> PythonFunction:
    """Return an async task that calls a closure with the context variables of the code that created it."""

    async def call(ctx: Context) -> Any:
        arguments = _enter(function, context, ctx)
        with warn_of_changes(captured_variables(function)):
            if inspect.iscoroutinefunction(function):
                return await function(**arguments)
            result = await asyncio.to_thread(function, **arguments)
            return await result if inspect.isawaitable(result) else result

    return inspect_function(target, call)


def plain_closure_function(target: str, function: Callable[..., Any], context: contextvars.Context) -> PythonFunction:
    """Return a task like `closure_function`, which is async only if the closure is. It may return an awaitable."""
    if inspect.iscoroutinefunction(function):
        return closure_function(target, function, context)

    async def finish(result: Awaitable[Any]) -> Any:
        with warn_of_changes(captured_variables(function)):
            return await result

    def call(ctx: Context) -> Any:
        with warn_of_changes(captured_variables(function)):
            result = function(**_enter(function, context, ctx))
        return finish(result) if inspect.isawaitable(result) else result

    return inspect_function(target, call)


def _enter(function: Callable[..., Any], context: contextvars.Context, ctx: Context) -> dict[str, Any]:
    """Set the context variables of a closure, and return its arguments."""
    for variable, value in context.items():
        if variable not in _OWN_VARIABLES:
            variable.set(value)
    return {"ctx": ctx} if "ctx" in signature(function).parameters else {}
