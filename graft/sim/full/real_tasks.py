"""Execution of real task functions in virtual time.

`trio.sleep` and `asyncio.sleep` take no real time. Synchronous functions run in a simulated thread, cannot be
cancelled, and must not call `time.sleep`.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any

import trio
from attrs import evolve
from msgspec.structs import replace

from graft.plan.actions import PythonAction
from graft.sim.full.asyncio_loop import virtual_loop
from graft.sim.full.calls import TaskCall
from graft.sim.full.environment import RunEnvironment
from graft.sim.full.guards import in_step
from graft.sim.full.imports import importing
from graft.usercode.event_loops import uses_asyncio
from graft.usercode.functions import PythonFunction
from graft.worker.attempt import RunningAttempt
from graft.worker.kinds.functions import bind_arguments, resolve_target, unpack_result
from graft.worker.python.asyncio_loop import AsyncioCall
from graft.worker.workspace import Workspace


async def call_function(
    attempt: RunningAttempt,
    action: PythonAction,
    environment: RunEnvironment,
    member: str,
    closure: PythonFunction | None,
) -> Any:
    """Call a task, or the closure of an inline step, in the sandbox. Raises `StepFailure` or its own exception."""
    if closure is not None:
        action = evolve(action, with_=("dict",))  # the params are for the flow
    sandbox = environment.sandbox
    with sandbox.original_directory():
        attempt.assignment = replace(attempt.assignment, base=attempt.assignment.base.resolve())
        with importing(attempt.assignment.path) as imported:
            function = closure or resolve_target(attempt, action.target)
        on_asyncio = function.is_async and uses_asyncio(function, attempt.assignment.base, action.event_loop)
    with environment.enter(attempt.assignment, member, imported) as call:
        assert sandbox.view is not None
        scratch = sandbox.view.temporary / "runs" / attempt.assignment.run_id
        attempt.assignment = replace(attempt.assignment, workspace=Workspace(bytes(scratch)))
        invoke = partial(function.call, *await bind_arguments(attempt, action, function))
        if on_asyncio:
            invoke = partial(AsyncioCall(virtual_loop().enter(sandbox), attempt, function).run, invoke)
        if function.is_async:
            with _running(environment, call):
                result = await invoke()
        else:
            result = await trio.to_thread.run_sync(_running(environment, call)(invoke))
        return await unpack_result(attempt, function, result)


@contextmanager
def _running(environment: RunEnvironment, call: TaskCall) -> Iterator[None]:
    with environment.record(call):
        token = in_step.set(call.assignment.path)
        try:
            yield
        finally:
            in_step.reset(token)
