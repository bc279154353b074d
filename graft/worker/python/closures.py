"""The function that an inline step calls (`graft.step`)."""

from __future__ import annotations

import asyncio
import contextvars
import inspect
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

from graft.async_flows import current as current_flow
from graft.usercode.context import Context
from graft.usercode.functions import PythonFunction, inspect_function
from graft.worker.python.current_step import current

_OWN_VARIABLES: Final = (current_flow.running, current)


def closure_function(target: str, function: Callable[..., Any], context: contextvars.Context) -> PythonFunction:
    """Return an async task that calls a closure with the context variables of the code that created it."""
    takes_context = False
    with suppress(TypeError, ValueError):  # a built-in function may have no signature
        takes_context = "ctx" in inspect.signature(function).parameters

    async def call(ctx: Context) -> Any:
        for variable, value in context.items():
            if variable not in _OWN_VARIABLES:
                variable.set(value)
        arguments = {"ctx": ctx} if takes_context else {}
        if inspect.iscoroutinefunction(function):
            return await function(**arguments)
        result = await asyncio.to_thread(function, **arguments)
        return await result if inspect.isawaitable(result) else result

    return inspect_function(target, call)
