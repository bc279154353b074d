"""Call counting for the socket, so that the owner does not exit while it has clients."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing
from functools import partial
from inspect import isasyncgenfunction
from typing import Any


class SocketCalls:
    """The number of `active` calls, and the `total` so far, in which the first connection counts as one."""

    def __init__(self) -> None:
        self.active = 0
        self.total = 0

    def counted(self, handler: Callable[..., Any]) -> Callable[..., Any]:
        """Wrap a handler so that its calls are counted."""
        return partial(self._stream if isasyncgenfunction(handler) else self._call, handler)

    async def _call(self, handler: Callable[[Any, Any], Awaitable[Any]], request: Any, caller: Any) -> Any:
        self.active += 1
        self.total += 1
        try:
            return await handler(request, caller)
        finally:
            self.active -= 1

    async def _stream(
        self, handler: Callable[[Any, Any], AsyncGenerator[Any]], request: Any, caller: Any
    ) -> AsyncGenerator[Any]:
        self.active += 1
        self.total += 1
        try:
            async with aclosing(handler(request, caller)) as replies:
                async for reply in replies:
                    yield reply  # noqa: ASYNC119 - closed by its caller
        finally:
            self.active -= 1
