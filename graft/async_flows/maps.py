"""The awaitable that `.map()` returns inside an async flow."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from typing import Any, Self

from graft.async_flows.exceptions import origin_of
from graft.async_flows.scopes import open_nursery
from graft.async_flows.step_loop import StepLoop
from graft.async_flows.steps import FlowAwaitable, Step


class Map(FlowAwaitable):
    """A step for each item, which a fixed number of branches await in turn. The result has the shape of the items."""

    def __init__(
        self, loop: StepLoop, name: str, steps: Mapping[Any, Step], width: int, tolerance: int, *, is_dict: bool
    ) -> None:
        super().__init__(loop, name)
        # By the key or the index of their item.
        self._steps = steps
        # The number of steps that run at a time.
        self._width = width
        # The number of steps that may fail.
        self._tolerance = tolerance
        self._is_dict = is_dict
        # Only the map itself has to be awaited. After a failure, some of its steps never are.
        for step in steps.values():
            loop.unawaited.mark_awaited(step._number)

    def undo(self, function: Callable[..., Any] | dict[str, Any], /, *args: Any, **kwargs: Any) -> Self:
        """Register a compensation for each item. See `graft.Planned.undo`."""
        for step in self._steps.values():
            step.undo(function, *args, **kwargs)
        return self

    async def _run(self) -> Any:
        self._loop.check_room_for_map(len(self._steps))
        results = dict.fromkeys(self._steps)
        errors: list[BaseException] = []
        remaining = iter(self._steps.items())

        async def await_steps() -> None:
            for key, step in remaining:
                try:
                    results[key] = await step
                except asyncio.CancelledError:
                    raise
                except BaseException as error:
                    is_from_step = origin_of(error) is not None
                    if not (is_from_step or isinstance(error, Exception)):
                        raise
                    errors.append(error)
                    if len(errors) > self._tolerance:
                        nursery.cancel_scope.cancel()
                        return

        async with open_nursery() as nursery:
            for _ in range(min(self._width, len(self._steps))):
                nursery.start_soon(await_steps)
        if len(errors) > self._tolerance:
            raise errors[0]
        if self._is_dict:
            return results
        return list(results.values())
