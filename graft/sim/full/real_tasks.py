"""Execution of real task functions in virtual time.

`trio.sleep` and `asyncio.sleep` take no real time. Synchronous functions run in a simulated thread, cannot be
cancelled, and must not call `time.sleep`.
"""

from __future__ import annotations

from typing import Any

import trio
from msgspec.structs import replace

from graft.plan.actions import PythonAction
from graft.sim.full.asyncio_loop import virtual_loop
from graft.sim.full.guards import in_step
from graft.sim.full.imports import importing
from graft.sim.full.sandbox import Sandbox
from graft.targets import PythonFunction
from graft.targets.event_loops import uses_asyncio
from graft.worker.attempt import RunningAttempt
from graft.worker.kinds.functions import bind_arguments, resolve_target, unpack_result
from graft.worker.python.asyncio_loop import AsyncioCall, StepLoop
from graft.worker.workspace import Workspace


async def call_function(attempt: RunningAttempt, action: PythonAction, sandbox: Sandbox) -> Any:
    """Call a task in the sandbox and return its result. Raises `StepFailure` or the task's own exception."""
    with sandbox.original_directory():
        attempt.assignment = replace(attempt.assignment, base=attempt.assignment.base.resolve())
        with importing(attempt.assignment.path) as imported:
            function = resolve_target(attempt, action.target)
        on_asyncio = function.is_async and uses_asyncio(function, attempt.assignment.base, action.event_loop)
    with sandbox.confine(attempt.assignment.path, attempt.assignment.base) as view:
        if imported is not None:
            view.inherit(imported)
        scratch = view.temporary / "runs" / attempt.assignment.run_id
        attempt.assignment = replace(attempt.assignment, workspace=Workspace(bytes(scratch)))
        return await _call(attempt, action, function, virtual_loop().enter(sandbox) if on_asyncio else None)


async def _call(attempt: RunningAttempt, action: PythonAction, function: PythonFunction, loop: StepLoop | None) -> Any:
    bound, context = await bind_arguments(attempt, action, function)
    token = in_step.set(attempt.assignment.path)
    try:
        if loop is not None:
            result = await AsyncioCall(loop, attempt, function).run(lambda: function.call(bound, context))
        elif function.is_async:
            result = await function.call(bound, context)
        else:
            result = await trio.to_thread.run_sync(function.call, bound, context)
    finally:
        in_step.reset(token)
    return await unpack_result(attempt, function, result)
