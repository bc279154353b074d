"""The app's process, as its worker borrows it. Compare `graft.worker.worker_process.OwnedProcess`.

A step that this release cannot start fails with `REPLAY`, which parks its run until another release can.
"""

from __future__ import annotations

import asyncio
import hashlib
import sys
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import lru_cache, partial
from pathlib import Path
from typing import Any, Final

import outcome
import trio
from attrs import evolve, frozen
from msgspec.structs import replace

from graft.apps.logs import FailedScopes, log_failure, log_warnings
from graft.apps.namesakes import check_origin
from graft.apps.refusals import check_node
from graft.apps.targets import Targets
from graft.async_flows.execution import Execution
from graft.errors import UsageError
from graft.ids import KeyParts
from graft.plan import Node
from graft.plan.actions import PythonAction
from graft.plan.apps import REPLAY
from graft.plan.task_runs import APP_MODULE
from graft.plan.validators import is_validator
from graft.statuses import LOST_MEMBER
from graft.usercode.context import Context
from graft.usercode.forwarders import forwarding_check
from graft.usercode.functions import ArgumentProblem, PythonFunction
from graft.usercode.importer import TargetProblem
from graft.values import CodecError
from graft.values.classes import prefer_imported_modules
from graft.worker.assignment import Outcome
from graft.worker.attempt import RunningAttempt
from graft.worker.code_provider import Resolver
from graft.worker.failures import AttemptLost, StepFailure
from graft.worker.kinds.async_flows import run_activation, run_inline_step
from graft.worker.kinds.functions import (
    bind_arguments,
    make_context,
    prepare_call,
    unpack_result,
)
from graft.worker.kinds.handlers import HANDLERS, Handler
from graft.worker.python import import_context
from graft.worker.python.asyncio_loop import shared_loop
from graft.worker.python.closures import plain_closure_function
from graft.worker.python.connection_guards import guard_connections, guard_sends
from graft.worker.python.current_step import PythonStep, current, run_of
from graft.worker.python.exceptions import classify_exception
from graft.worker.python.inherited_contexts import hook_inherited_contexts
from graft.worker.python.invocation import AroundStep, Invocation, Wrappers
from graft.worker.python.loop_calls import CLOSED_POLL_SECONDS, AsyncioLoop, Call, EventLoop, TrioLoop
from graft.worker.python.sentry_scopes import isolate_scopes
from graft.worker.python.thread_slots import ThreadSlot
from graft_dsl.python.steps import FlowFunction

STILL_RUNNING: Final = "the step was stopped, but its function has not returned, and cannot be forced to"
_BINDING_ERROR: Final = "python.TypeError"  # the type with which a worker reports arguments that do not fit


@frozen
class WorkerSpec:
    """A release of an app, and how its steps run in this process."""

    app: str
    release: str
    flows: Mapping[str, FlowFunction]  # by name
    directory: Path  # against which commands and relative paths resolve
    loop: asyncio.AbstractEventLoop | trio.lowlevel.TrioToken | None = None  # None starts a background asyncio loop
    around_step: Sequence[AroundStep] = ()  # the outermost first
    max_steps: int = 64  # concurrent steps, apart from the functions of flows
    is_guarded: bool = False  # I/O in the function of a flow fails it, and SQLite is observed with a lasting patch
    test_directory: str = ""  # the store of its runs, under `app.testing()`


class BorrowedProcess:
    """A `WorkerProcess` that leaves the process as it is. It is created and used on the worker's Trio thread."""

    def __init__(self, spec: WorkerSpec) -> None:
        self._spec = spec
        self.app_code = Targets(spec.flows)
        self._is_closing = False
        self._failed_scopes = FailedScopes()
        self._warned_sites: set[str] = set()

        # The app's loop under the name of its library. For the other library, Graft provides one.
        self._loops: dict[str, EventLoop] = {"trio": TrioLoop(trio.lowlevel.current_trio_token())}
        self._library = "asyncio"
        if isinstance(spec.loop, trio.lowlevel.TrioToken):
            self._library = "trio"
            self._loops["trio"] = TrioLoop(spec.loop)
        elif spec.loop is not None:
            self._loops["asyncio"] = AsyncioLoop(spec.loop)
        prefer_imported_modules()
        hook_inherited_contexts()
        if spec.is_guarded:
            guard_connections()

    def close(self) -> None:
        """Stop waiting for the functions of `once` steps. Their attempts will not settle."""
        self._is_closing = True

    def handlers(self) -> Mapping[type[Any], Handler]:
        return {**HANDLERS, PythonAction: self._run_python}

    async def admit(self, attempt: RunningAttempt) -> None:
        given = attempt.assignment
        isolate_scopes(given)
        settle = attempt.settle
        attempt.assignment = replace(given, base=_base_in(self._spec.directory, given.base))
        attempt.settle = lambda _, outcome: settle(given, outcome)
        try:
            check_node(given.node)
        except UsageError as error:
            raise StepFailure(REPLAY, error.message, error.hint or "") from None
        await check_origin(given, self._spec.flows.get(given.flow))
        action = given.node.action
        if isinstance(action, PythonAction):
            module = action.target.partition(":")[0]
            if module != APP_MODULE and module not in sys.modules:
                # A slow import must not delay the worker's heartbeats.
                await trio.to_thread.run_sync(self._resolve, action, given.node, abandon_on_cancel=True)

    def resolver(self, base: Path) -> Resolver:
        return self.app_code.resolve

    def load_function(self, attempt: RunningAttempt, action: PythonAction) -> PythonFunction:
        if attempt.python_step is None:
            attempt.python_step = PythonStep(attempt, attempt.resources.supervisor, run_of(attempt.assignment))
            attempt.python_step.app_worker = self._spec
            attempt.python_step.test_directory = self._spec.test_directory
            current.set(attempt.python_step)
            import_context.enter(attempt.assignment.base)  # Steps must not share the worker's decimal context.
        return self._resolve(action, attempt.assignment.node)

    def _resolve(self, action: PythonAction, node: Node) -> PythonFunction:
        try:
            return self.app_code.resolve_action(action, node)
        except TargetProblem as problem:
            failure = StepFailure(REPLAY, problem.message, problem.hint)
            failure.exception = problem.__cause__
            raise failure from None

    def adopt_flow(self, step: PythonStep, execution: Execution) -> None:
        step.app_worker = self._spec
        execution.loop.is_guarded = self._spec.is_guarded
        guard_sends()

    def cache_key_parts(self, node: Node) -> KeyParts:
        """Tie a result to this release, unless the key has a constant, which is the user's own version."""
        assert node.cache is not None
        if any(isinstance(part, tuple) and part[0] == "const" for part in node.cache.key):
            return ()
        return (("release", hashlib.sha256(f"{self._spec.app}/{self._spec.release}".encode()).digest()),)

    async def report(self, attempt: RunningAttempt, outcome: Outcome) -> None:
        await log_warnings(attempt, self._warned_sites)
        self._failed_scopes.pass_on(attempt, outcome)
        await log_failure(attempt, outcome)

    async def _run_python(self, attempt: RunningAttempt, action: PythonAction) -> Any:
        load = partial(self.load_function, attempt, action)
        try:
            if action.role == "flow":
                return await run_activation(attempt, load)
            function = load()
            if action.role != "inline":
                return await self._run_task(attempt, action, function)
            # The params are for the flow, and the loop that the engine has chosen is for a worker host.
            own = evolve(action, with_=("dict",), event_loop="auto")
            run = partial(self._run_task, attempt, own)
            return await run_inline_step(attempt, lambda: function, run, plain_closure_function)
        except StepFailure as failure:
            if _is_mismatch(attempt, failure):
                raise StepFailure(REPLAY, failure.title, failure.detail) from None
            raise

    async def _run_task(self, attempt: RunningAttempt, action: PythonAction, function: PythonFunction) -> Any:
        step = attempt.python_step
        assert step is not None
        step.is_called = True
        try:
            bound, context = await bind_arguments(attempt, action, function)
            if action.role == "call" and (problems := function.call_problems(bound)):
                raise StepFailure(_BINDING_ERROR, problems[0], "\n".join(problems[1:]))
            await _check_forwarding(function, bound)
            wrappers = None
            if self._spec.around_step and not is_validator(attempt.assignment.node.name):
                context = context or await make_context(attempt, function, bound)
                wrappers = Wrappers(self._spec.around_step, context, attempt.record_late_error)
            await prepare_call(attempt, function, bound, context if function.context else None)
            if not function.is_async:
                step.slot = step.slot or ThreadSlot(attempt.resources.thread_slots)
                await step.slot.acquire_on_behalf_of(None)
            await trio.lowlevel.checkpoint_if_cancelled()
            call = partial(_call, attempt, function, bound, context)
            invocation = Invocation(call, wrappers, self._loop_for(action), is_async=function.is_async)
            complete = partial(_complete, attempt, function, invocation.call)
            await self._wait(attempt, step, invocation, complete)
        finally:
            step.is_finished = True
            if step.slot is not None:
                step.slot.free()
        return await complete()

    def _loop_for(self, action: PythonAction) -> EventLoop:
        """Return the app's loop, unless the task has declared that it needs the other library."""
        library = self._library if action.event_loop == "auto" else action.event_loop
        if library not in self._loops:
            self._loops[library] = AsyncioLoop(shared_loop())
        return self._loops[library]

    async def _wait(
        self, attempt: RunningAttempt, step: PythonStep, invocation: Invocation, complete: Callable[[], Awaitable[Any]]
    ) -> None:
        """Wait for a function to end. If it ends undisturbed, set the attempt's `completion`."""
        call = invocation.call
        is_once = attempt.assignment.node.effect == "once"
        attempt.is_in_thread = invocation.is_in_thread
        try:
            await call.wait()
            if attempt.has_seen_stop:
                # It may have done only part of its work. Unless it has timed out, it has seen a fence.
                if not attempt.scope.cancel_called:
                    attempt.cancel()
                await trio.lowlevel.checkpoint()
        except trio.Cancelled:
            step.is_abandoned = True
            invocation.cancel(waits_for_threads=is_once)
            with trio.move_on_after(attempt.resources.grace_seconds, shield=True):
                await call.wait()
            if not call.is_finished:
                with trio.CancelScope(shield=True):
                    await self._abandon(attempt, step, call)
            if not call.is_finished:
                attempt.log.note(STILL_RUNNING)
            elif attempt.keeps_result and not (invocation.was_interrupted or attempt.has_seen_stop):
                attempt.completion = complete
            elif call.has_started:
                _note_stopped(attempt, call.result())
            raise
        attempt.completion = complete

    async def _abandon(self, attempt: RunningAttempt, step: PythonStep, call: Call) -> None:
        """Report a function that outlasts the grace period. It keeps its slot until it returns."""
        notify = attempt.assignment.on_abandoned or (lambda is_running: None)
        slot = step.slot
        step.slot = None

        async def watch() -> None:
            await self._wait_unless_closing(call)
            if call.is_finished:
                if slot is not None:
                    slot.free()
                notify(False)

        notify(True)
        if attempt.assignment.node.effect == "once":
            await self._give_up(attempt)
            await watch()
        else:
            attempt.resources.background.start_soon(watch)

    async def _give_up(self, attempt: RunningAttempt) -> None:
        """Make a `once` step uncertain whose function outlasts the grace period. Its result will still count."""
        attempt.log.note(STILL_RUNNING)
        stopped = attempt.stopped().error
        title = f"{'cancelled' if stopped is None else stopped.title}, but its function is still running"
        lost = attempt.failed(AttemptLost(LOST_MEMBER, title, is_trusted=True))
        if attempt.assignment.give_up is not None and not self._is_closing:
            attempt.assignment.give_up(lost)
            await self.report(attempt, lost)

    async def _wait_unless_closing(self, call: Call) -> None:
        while not (call.is_finished or self._is_closing):
            with trio.move_on_after(CLOSED_POLL_SECONDS):
                await call.wait()


@lru_cache(maxsize=256)
def _base_in(directory: Path, base: Path) -> Path:
    """Return a flow's directory in this process. Attempts share the object, which caches its hash and its string."""
    return directory / base


async def _check_forwarding(function: PythonFunction, bound: dict[str, Any]) -> None:
    """Raise a StepFailure that parks the run if a task forwards its call to a function that cannot take it."""
    if (check := forwarding_check(function.function)) is None:
        return
    try:
        # It may import a module, which must not delay the worker's heartbeats.
        await trio.to_thread.run_sync(check, bound, abandon_on_cancel=True)
    except ArgumentProblem as problem:
        raise StepFailure(REPLAY, problem.args[0], "\n".join(problem.args[1:])) from None


def _call(attempt: RunningAttempt, function: PythonFunction, bound: dict[str, Any], context: Context | None) -> Any:
    attempt.mark_started()
    return function.call(bound, context)


async def _complete(attempt: RunningAttempt, function: PythonFunction, call: Call) -> Any:
    """Return the result of a finished function, or raise its exception as a StepFailure."""
    result = call.result()
    if isinstance(result, outcome.Error):
        raise classify_exception(result.error, attempt.assignment.base, attempt.cause)
    assert isinstance(result, outcome.Value)
    return await unpack_result(attempt, function, result.value)


def _note_stopped(attempt: RunningAttempt, result: outcome.Outcome[Any]) -> None:
    """Keep what a function has returned or raised after it was stopped. The attempt still counts as stopped."""
    if isinstance(result, outcome.Error) and isinstance(result.error, Exception):
        raise classify_exception(result.error, attempt.assignment.base, attempt.cause) from None
    if isinstance(result, outcome.Value):
        attempt.note_partial_result(result.value)


def _is_mismatch(attempt: RunningAttempt, failure: StepFailure) -> bool:
    """Return whether stored arguments do not fit this release's function, as opposed to being invalid or raising."""
    if failure.type != _BINDING_ERROR or failure.exception is not None:
        return False
    return not is_validator(attempt.assignment.node.name) or isinstance(failure.__context__, CodecError)
