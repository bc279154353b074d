"""The awaitable that `aenqueue_many` returns inside an async flow."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, Final

from graft.async_flows.interaction import calling_loop
from graft.async_flows.scopes import open_nursery
from graft.async_flows.steps import FlowAwaitable

MAX_CONCURRENT_STARTS: Final = 100
"""Histories depend on this number, since it decides when each step begins."""


class StartSteps(FlowAwaitable):
    """The steps of `aenqueue` for many calls. Unlike in a map, one that fails does not stop the others.

    Args:
        name: The method that the flow has called, for messages.
        steps: The steps, which are all created before the first starts.
        conclude: Builds the result from the handles and the errors, both by position.
    """

    def __init__(
        self,
        name: str,
        steps: Iterable[FlowAwaitable],
        conclude: Callable[[dict[int, Any], dict[int, Exception]], object],
    ) -> None:
        # `__del__` needs these, also if a call is refused.
        self._loop = calling_loop(name)
        self._number = 0
        self._conclude = conclude
        self._steps = []
        for step in steps:
            # Only the batch has to be awaited. If a later call is invalid, none of its steps ever is.
            self._loop.unawaited.mark_awaited(step._number)
            self._steps.append(step)
        super().__init__(self._loop, name)

    async def _run(self) -> Any:
        accepted: dict[int, Any] = {}
        refused: dict[int, Exception] = {}
        remaining = enumerate(self._steps)

        async def await_steps() -> None:
            for position, step in remaining:
                try:
                    accepted[position] = await step
                except Exception as error:
                    refused[position] = error

        async with open_nursery() as nursery:
            for _ in range(min(MAX_CONCURRENT_STARTS, len(self._steps))):
                nursery.start_soon(await_steps)
        return self._conclude(accepted, refused)
