"""Cancellation at every checkpoint of an operation."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Awaitable, Callable
from itertools import count

import trio


class _Cancels(trio.abc.Instrument):
    """An instrument that cancels `scope` after a given number of task steps."""

    def __init__(self, scope: trio.CancelScope, steps: int) -> None:
        self._scope, self._left = scope, steps

    def after_task_step(self, task: trio.lowlevel.Task) -> None:
        self._left -= 1
        if self._left == 0:
            self._scope.cancel()


async def cancelled_everywhere(work: Callable[[], Awaitable[object]]) -> AsyncGenerator[None]:
    """Run `work` repeatedly, cancelling one task step later each time, until it completes.

    Yields after each run so that the test can inspect the resulting state.
    """
    for steps in count(1):
        scope = trio.CancelScope()
        cancels = _Cancels(scope, steps)
        trio.lowlevel.add_instrument(cancels)
        try:
            with scope:
                await work()
        finally:
            trio.lowlevel.remove_instrument(cancels)
        yield
        if not scope.cancel_called:
            return
