"""Functions of steps that are called for real, on virtual time: `trio.sleep` costs nothing.

Plain functions run here as in a thread, which nobody can stop; their own sleep would be a real one, and is barred.
"""

from __future__ import annotations

from contextvars import ContextVar
from typing import Any, Final

import trio

from graft.errors import UsageError
from graft.plan.actions import PythonAction
from graft.worker.attempt import RunningAttempt
from graft.worker.functions import arguments_of, find, take_result

in_step: Final[ContextVar[str]] = ContextVar("in_step", default="")
"""The path of the step whose code runs, if that of any does."""


def not_simulated(path: str, why: str, hint: str) -> UsageError:
    """For a step whose function does what no simulation can follow."""
    return UsageError(
        f"`{path}` cannot be simulated: {why}", hint=f"{hint}\nwithout `real = true` the step is pretended"
    )


async def call_function(attempt: RunningAttempt, action: PythonAction) -> Any:
    """The value that it gives. Raises StepFailure and the function's own errors."""
    function = find(attempt, action.target)
    bound, context = await arguments_of(attempt, action, function)
    before = in_step.set(attempt.assignment.path)
    try:
        if function.is_async:
            result = await function.call(bound, context)
        else:
            result = await trio.to_thread.run_sync(function.call, bound, context)
    finally:
        in_step.reset(before)
    return await take_result(attempt, result)
