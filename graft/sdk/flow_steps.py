"""The decorator that makes an async function of the library a step when an async flow calls it.

A step is created by the call, and not by the `await`. Otherwise starts that a loop collects for `asyncio.gather` would
all see the last value of a shared dict, and a forgotten `await` would go unnoticed for longer. An `async def` cannot
act when it is called, so it is wrapped.

Frameworks must still recognize the wrapper as a coroutine function, so it is a proxy that has the class and the code of
the function.
"""

from __future__ import annotations

import functools
from collections.abc import Callable
from types import FunctionType
from typing import Any, cast

from graft_dsl.python.recording import in_async_flow


class _StepInFlows:
    """A proxy for a coroutine function. In a flow, it calls its namesake in `graft.async_flows.peers.api` instead."""

    def __init__(self, function: Callable[..., Any]) -> None:
        self._function = function
        functools.update_wrapper(self, function)

    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        if not in_async_flow():
            return self._function(*args, **kwargs)
        from graft.async_flows.peers import api  # lazy: most programs run no flow in their own process

        return getattr(api, self._function.__name__)(*args, **kwargs)

    @property  # type: ignore[misc]
    def __class__(self) -> type:
        return FunctionType

    def __getattr__(self, name: str) -> Any:
        return getattr(self._function, name)

    def __reduce__(self) -> str:
        """Pickle it by its name, like a function."""
        return self._function.__qualname__

    def __repr__(self) -> str:
        return repr(self._function)


def step_in_flows[F: Callable[..., Any]](function: F) -> F:
    """Have calls of `function` in an async flow create a step."""
    return cast("F", _StepInFlows(function))
