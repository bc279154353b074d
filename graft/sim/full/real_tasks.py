"""Execution of real task functions and commands in virtual time.

An async function runs on the simulator's Trio or on a virtual asyncio loop, and a synchronous one in a `TaskThread`.
`commands` runs a command.
"""

from __future__ import annotations

import inspect
import os
import sys
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any

import outcome
import trio
from attrs import evolve
from msgspec.structs import replace

from graft.plan.actions import ExecAction, PythonAction, RunAction
from graft.plan.task_runs import takes_all_params
from graft.plan.validators import is_validator
from graft.sim.flow.interfaces import NotSimulated
from graft.sim.flow.runs import display_run
from graft.sim.full.asyncio_loop import virtual_loop
from graft.sim.full.calls import Killed, TaskCall
from graft.sim.full.commands import run_program
from graft.sim.full.effects import release
from graft.sim.full.environment import RunEnvironment
from graft.sim.full.imports import importing
from graft.sim.full.sandbox import Sandbox, unconfined
from graft.sim.full.scratch import ScratchView
from graft.sim.full.sources import Endless
from graft.sim.full.task_threads import TaskThread
from graft.sim.full.user_frames import in_step
from graft.storage.blobs import BlobDirectory
from graft.usercode.calling_step import simulated_starts
from graft.usercode.event_loops import uses_asyncio
from graft.usercode.functions import PythonFunction
from graft.usercode.skip import Skip
from graft.utilities.exception_groups import unwrap_group
from graft.worker.attempt import RunningAttempt
from graft.worker.failures import StepFailure, StepSkipped
from graft.worker.kinds.commands import run_command
from graft.worker.kinds.functions import bind_arguments, make_context, resolve_target, unpack_result
from graft.worker.python.asyncio_loop import AsyncioCall
from graft.worker.python.current_step import starts_of
from graft.worker.python.invocation import WrappedFunction, Wrappers
from graft.worker.python.loop_calls import AsyncioLoop
from graft.worker.workspace import Workspace


class TaskCrashed(Exception):
    """Raised for an attempt whose process has crashed."""


class _StepCode:
    """A context manager around the parts of an attempt that run the user's code, or may fail on the user's values."""

    def __init__(self) -> None:
        # The error itself would keep its frames alive, and with them the task's files and connections.
        self._error_id: int | None = None

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        self._error_id = None if error is None else id(error)

    def has_raised(self, error: BaseException) -> bool:
        return id(error) == self._error_id


async def run_step(
    attempt: RunningAttempt,
    action: PythonAction | RunAction | ExecAction,
    environment: RunEnvironment,
    member: str,
    is_host_alive: Callable[[], bool],
    closure: PythonFunction | None,
) -> Any:
    """Run a step's code in the sandbox. Raises `TaskCrashed`, `StepFailure` or the code's own exception.

    Any other error is the simulator's, and aborts the simulation. As a failure of the step, a retry would hide it.
    """
    step_code = _StepCode()
    try:
        return await _run_step(attempt, action, environment, member, is_host_alive, closure, step_code)
    except Exception as error:
        if not (isinstance(error, TaskCrashed) or step_code.has_raised(error)):
            environment.sandbox.violation = environment.sandbox.violation or error
        raise


async def _run_step(
    attempt: RunningAttempt,
    action: PythonAction | RunAction | ExecAction,
    environment: RunEnvironment,
    member: str,
    is_host_alive: Callable[[], bool],
    closure: PythonFunction | None,
    step_code: _StepCode,
) -> Any:
    sandbox = environment.sandbox
    imported = environment.start_up.view
    wrappers = () if is_validator(attempt.assignment.node.name) else environment.start_up.wrappers
    in_step.set(attempt.assignment.path)  # for the rest of the attempt's task
    emit = environment.world.steps.streams.emitter(attempt.assignment)
    attempt.open_stream = lambda: emit  # type: ignore[method-assign]
    with sandbox.original_directory(), step_code:
        attempt.assignment = replace(attempt.assignment, base=attempt.assignment.base.resolve())
        if isinstance(action, PythonAction):
            with importing(attempt.assignment.path) as imported:
                function = closure or _resolve(attempt, action, environment)
            is_in_app = bool(environment.world.scenario.simulation.app)
            on_asyncio = function.is_async and uses_asyncio(
                function,
                attempt.assignment.base,
                action.event_loop,
                is_in_app=is_in_app,
                is_wrapped=bool(wrappers) or environment.start_up.has_lifespan,
            )
    call = await environment.start_call(attempt.assignment, member, is_host_alive)
    with environment.enter(call, imported) as view:
        _relocate(attempt, view)
        # The start time is left out, so that the ids of its starts are the same in the runs that are compared.
        simulated_starts.set(starts_of(replace(attempt.assignment, run_started_ms=0)))
        if environment.services is not None:
            await environment.services.adopt(call)
        if not isinstance(action, PythonAction):
            attempt.assignment = replace(attempt.assignment, base=view.locate(attempt.assignment.base))
            command = partial(run_command, attempt, action, partial(run_program, environment, call))
            return await _observe(environment, call, command, step_code)
        with unconfined(), step_code:
            # The params of an inline step are for its flow.
            bound = evolve(action, with_=("dict",)) if closure else action
            resolve_task = partial(_background_task, attempt, environment) if takes_all_params(action) else None
            arguments = await bind_arguments(attempt, bound, function, resolve_task)
            context = (arguments[1] or await make_context(attempt, function, arguments[0])) if wrappers else None
        invoke: Callable[[], Any] = partial(function.call, *arguments)
        call.is_async = function.is_async
        thread = None if function.is_async else TaskThread(call, environment.paused)
        if context is not None:
            call.is_in_wrapper = True
            invoke = partial(_call_inside_wrappers, call, invoke)
            invoke = _wrap(invoke, Wrappers(wrappers, context, attempt.record_late_error), thread, sandbox)
        if not closure and (code := getattr(inspect.unwrap(function.function), "__code__", None)):
            call.definition = f" in the function at {os.path.basename(code.co_filename)}:{code.co_firstlineno}"
        if on_asyncio:
            invoke = partial(AsyncioCall(virtual_loop().enter(sandbox), attempt, function).run, invoke)
        elif thread is not None:
            invoke = partial(thread.run, invoke)
        result = await _observe(environment, call, invoke, step_code)
        with unconfined(), step_code:
            return await unpack_result(attempt, function, result, resolve_task)


def _wrap(
    function: Callable[[], Any], wrappers: Wrappers, thread: TaskThread | None, sandbox: Sandbox
) -> Callable[[], Any]:
    """Put a function inside the managers of `around_step`. It has a thread unless it is async."""
    loop = AsyncioLoop(virtual_loop().enter(sandbox))
    if thread is None:
        return WrappedFunction(function, wrappers, loop).run_on_loop
    return WrappedFunction(function, wrappers, loop, thread.block).run_in_thread


def _call_inside_wrappers(call: TaskCall, function: Callable[[], Any]) -> Any:
    """Call the step's own function, whose effects keep their numbers whatever `around_step` does."""

    async def finish(awaitable: Awaitable[Any]) -> Any:
        with _own_effects(call):
            return await awaitable

    with _own_effects(call):
        result = function()
    return finish(result) if inspect.isawaitable(result) else result


@contextmanager
def _own_effects(call: TaskCall) -> Iterator[None]:
    call.is_in_wrapper = False
    try:
        yield
    finally:
        call.is_in_wrapper = True


def _resolve(attempt: RunningAttempt, action: PythonAction, environment: RunEnvironment) -> PythonFunction:
    try:
        return resolve_target(attempt, action.target)
    except StepFailure as failure:
        if environment.world.scenario.simulation.runs_all:
            problem = NotSimulated(attempt.assignment.path, failure.title, "install what it imports")
            environment.sandbox.violation = environment.sandbox.violation or problem
        raise


def _background_task(attempt: RunningAttempt, environment: RunEnvironment, target: str) -> PythonFunction:
    """Return the task to which a check belongs."""
    node = evolve(attempt.assignment.node, action=PythonAction(target))
    return environment.world.scenario.load_program().resolve(node, attempt.assignment.base)


def _relocate(attempt: RunningAttempt, view: ScratchView) -> None:
    """Give an attempt a scratch directory, a store for files, and a run id that is valid in a file name."""
    assignment = attempt.assignment
    run_id, workspace = display_run(assignment.run_id), view.temporary / "runs" / display_run(assignment.run_id)
    keys = {
        name: getattr(assignment, name).replace(assignment.run_id, run_id, 1)
        for name in ("idempotency_key", "undoes_key")
    }
    attempt.assignment = replace(assignment, run_id=run_id, workspace=Workspace(bytes(workspace)), **keys)
    if attempt.resources.blobs is None:
        with unconfined():
            attempt.resources.blobs = BlobDirectory(view.temporary / "blobs")


async def _observe(
    environment: RunEnvironment,
    call: TaskCall,
    invoke: Callable[[], Awaitable[Any]],
    step_code: _StepCode,
) -> Any:
    """Await the step's code, and record how it ends."""
    tracer, on_strike = sys.gettrace(), call.on_strike
    with trio.CancelScope() as scope:

        def strike() -> None:
            on_strike()
            if call.is_killed and call.is_async:  # its other tasks would keep waiting
                scope.cancel()

        call.on_strike = strike
        result = await outcome.acapture(invoke)
    error = unwrap_group(result.error) if isinstance(result, outcome.Error) else None
    with suppress(Killed):
        (call.finish if error is None or isinstance(error, (Skip, StepSkipped)) else call.check_alive)()
    if sys.gettrace() is not tracer:
        sys.settrace(tracer)
    call.is_killed, call.is_host_alive = call.is_dead, lambda: True
    if isinstance(error, NotSimulated):
        environment.sandbox.violation = environment.sandbox.violation or error
    if call.is_killed:
        del result, error  # their frames hold files and connections
        if environment.services is not None:
            environment.services.release(call)
        release(call)
        await trio.lowlevel.checkpoint()
        raise TaskCrashed
    call.has_returned = error is None or isinstance(error, (Skip, StepSkipped))
    if environment.overlap is not None and call.has_returned:
        environment.overlap.note_result(call, result.value if isinstance(result, outcome.Value) else error)
    if isinstance(error, Endless):
        result = outcome.Error(error := TimeoutError("it waits forever"))
    if isinstance(error, Exception) and not call.has_returned:
        details = error.detail.splitlines()[-1:] if isinstance(error, StepFailure) else []
        title = error.title if isinstance(error, StepFailure) else f"{type(error).__name__}: {error}"
        environment.note_error(call, error, ": ".join([title, *details]))
    with step_code:
        return result.unwrap()
