"""The in-process worker, which runs each attempt in its own task and cancel scope.

`start` and `cancel` are called while the log is applied, so they never block. An attempt settles exactly once: with the
outcome of its code, or as cancelled or timed out. Once the worker is closing, attempts no longer settle, and the engine
later treats them as lost with this member.
"""

from __future__ import annotations

import contextlib
import math
import time
from collections import deque
from collections.abc import AsyncIterator, Callable
from contextvars import copy_context
from typing import Any, Protocol

import trio
from msgspec.structs import replace

from graft.ids import StepKey
from graft.plan import Node
from graft.plan.actions import Action, ExecAction, PythonAction, RunAction
from graft.plan.validators import is_validator
from graft.usercode.importer import TargetProblem
from graft.usercode.skip import Skip
from graft.usercode.source_tracking import is_edited
from graft.utilities.exception_groups import raise_unwrapped, unwrap_group
from graft.worker.assignment import Assignment, Outcome, Settle
from graft.worker.attempt import RunningAttempt
from graft.worker.cache.digests import trust_digests_of
from graft.worker.cache.footprint_recorder import FootprintRecorder, has_footprint, note_undone_files
from graft.worker.failures import AttemptLost, StepDeferred, StepFailure, StepSkipped, UnstorableResult
from graft.worker.files.file_clock import file_clock_ns
from graft.worker.files.namesakes import check_namesakes, note_python_step
from graft.worker.files.step_periods import record_period
from graft.worker.files.written_paths import written_paths
from graft.worker.heartbeat import ProgressNote
from graft.worker.kinds.handlers import PREPARATIONS, Handler
from graft.worker.logs.store import LogStore
from graft.worker.logs.tracebacks import log_traceback
from graft.worker.processes.open_files import file_slots, raise_file_limit
from graft.worker.processes.supervisor_client import open_supervisor
from graft.worker.python.current_step import current
from graft.worker.python.exceptions import classify_exception
from graft.worker.resources import AttemptSlots, WorkerResources
from graft.worker.results import encode_result
from graft.worker.settings import WorkerSettings
from graft.worker.worker_process import OwnedProcess, WorkerProcess


class Delegate(Protocol):
    """A runner of whole attempts in other processes, including their timers, their cache and their reports."""

    def accepts(self, node: Node) -> bool:
        """Return whether it runs the attempts of a node."""

    async def run_attempt(self, attempt: RunningAttempt, on_progress: Callable[[ProgressNote], None]) -> Outcome:
        """Return the outcome once the step's code has ended. Cancelling the attempt's scope stops the step."""


class Worker:
    """A runner of attempts. Its methods must be called on the Trio thread, and never block.

    If a mock handler is given (`mock_handler`), it replaces all handlers and the cache is bypassed.
    """

    def __init__(
        self, nursery: trio.Nursery, tools: WorkerResources, process: WorkerProcess, mock_handler: Handler | None = None
    ) -> None:
        self.delegate: Delegate | None = None
        self._nursery = nursery
        self._context = copy_context()  # attempts must not inherit context variables from the caller of `start`
        self._context.run(current.set, None)
        self._queued = deque[RunningAttempt]()
        self._resources = tools
        self._process = process
        self._handlers = process.handlers()
        self._mock_handler = mock_handler
        self._attempts: dict[tuple[StepKey, int], RunningAttempt] = {}
        # An app has `max_steps`. A lower limit here would let its tasks starve the functions of its flows.
        self._slots = AttemptSlots(file_slots() if process.app_code is None else math.inf)
        self._unprepared = set(PREPARATIONS)
        self._closing = False
        self._on_exception: Callable[[BaseException], None] | None = None

    @property
    def logs(self) -> LogStore:
        return self._resources.logs

    def start(
        self, assignment: Assignment, settle: Settle, on_progress: Callable[[ProgressNote], None] | None = None
    ) -> None:
        """Run an attempt and call `settle(assignment, outcome)` when it finishes. Duplicate starts are ignored.

        The progress callback `on_progress` is called at most a few times per second.
        """
        identity = (assignment.key, assignment.token)
        if self._closing or identity in self._attempts:
            return
        attempt = self._attempts[identity] = RunningAttempt(assignment, settle, self._resources)
        if self.delegate is not None and self.delegate.accepts(assignment.node):
            self._context.run(self._nursery.start_soon, self._run_delegated, self.delegate, attempt, on_progress)
            return
        attempt.monitor_heartbeats(on_progress)
        self._queued.append(attempt)
        self._context.run(self._nursery.start_soon, self._run_next)

    def cancel(self, key: StepKey, token: int) -> None:
        """Cancel an attempt. It settles as cancelled once all of its code has stopped."""
        attempt = self._attempts.get((key, token))
        if attempt is not None:
            attempt.cancel()

    def keep_result(self, key: StepKey, token: int) -> None:
        """Let the outcome of an attempt count despite a later cancellation, if its function ends without seeing it."""
        attempt = self._attempts.get((key, token))
        if attempt is not None and not attempt.scope.cancel_called:
            attempt.keeps_result = True

    def set_fence(self, key: StepKey, token: int, *, is_fenced: bool) -> bool:
        """Set `ctx.is_stopped` without cancelling an attempt, or reset it unless the function has seen it.

        Returns whether the function is in a thread, for which nothing more can be done.
        """
        attempt = self._attempts.get((key, token))
        if attempt is None:
            return False
        attempt.is_fenced = is_fenced
        return attempt.is_in_thread is not None and attempt.is_in_thread()

    def limit_slots(self, count: int | None) -> None:
        """Limit the number of concurrent attempts. With None, only the configured limits apply."""
        settings, limit = self._resources.settings, math.inf if count is None else count
        self._slots.limit(limit)
        # Attempts that have already started may still be waiting for a thread or a process.
        self._resources.thread_slots.total_tokens = min(limit, settings.threads)
        self._resources.process_slots.limit(limit)

    def debug_flows(self, on_exception: Callable[[BaseException], None]) -> None:
        """Pass on the exceptions of functions, and let any debugger hold that of a flow for any time."""
        self._on_exception = on_exception
        self._resources.is_debugging_flows = True

    def running(self) -> int:
        """Return the number of unsettled attempts."""
        return len(self._attempts)

    def waiting_for_runs(self) -> list[Assignment]:
        """Return the attempts whose code is waiting for another run."""
        return [attempt.assignment for attempt in self._attempts.values() if attempt.run_waits]

    def progress(self, run_no: int) -> list[tuple[StepKey, ProgressNote]]:
        """Return the latest progress of each attempt of a run."""
        attempts = ((key, attempt.progress) for (key, _), attempt in self._attempts.items() if key[0] == run_no)
        return [(key, progress) for key, progress in attempts if progress is not None]

    def stop(self, grace_ms: int | None = None) -> None:
        """Stop all attempts without settling them. Closing the worker waits for them to exit."""
        self._closing = True
        if grace_ms is not None:
            self._resources.grace_seconds = grace_ms / 1000
        for attempt in self._attempts.values():
            attempt.scope.cancel()

    async def _run_delegated(
        self, delegate: Delegate, attempt: RunningAttempt, on_progress: Callable[[ProgressNote], None] | None
    ) -> None:
        assignment = attempt.assignment
        try:
            outcome = await delegate.run_attempt(attempt, on_progress or (lambda _: None))
        finally:
            attempt.close()
            del self._attempts[assignment.key, assignment.token]
        if not self._closing:
            attempt.settle(assignment, outcome)

    async def _run_next(self) -> None:
        """Run the oldest queued attempt. Trio starts tasks in arbitrary order, but attempts must start in order."""
        attempt = self._queued.popleft()
        try:
            outcome = await self._run(attempt)
            if not self._closing:
                await self._process.report(attempt, outcome)
            if self._on_exception is not None and attempt.exception is not None:
                self._on_exception(attempt.exception)
        finally:
            attempt.exception = None  # its frames may refer to the attempt
            del self._attempts[(attempt.assignment.key, attempt.assignment.token)]
            if not self._attempts:
                self._resources.process_state.reset()
        if not self._closing:
            attempt.settle(attempt.assignment, attempt.with_artifacts(outcome).with_heartbeat(attempt.heartbeat_value))

    async def _run(self, attempt: RunningAttempt) -> Outcome:
        """Run an attempt, add what it did to files to its outcome, and release everything that it holds."""
        self._resources.attempts.add(attempt)
        assignment = attempt.assignment
        generation = assignment.token >> 32
        run = (assignment.run_id, assignment.run_started_ms, assignment.key[0], generation)
        trust_digests_of(run, attempt.report_hashing, accepts_lasting=not assignment.workspace.rereads_files)
        if self._mock_handler is None and not self._resources.settings.is_job and has_footprint(assignment):
            attempt.footprint = FootprintRecorder(attempt)
        is_real = self._mock_handler is None  # A simulation must not read the real clock.
        since_ns = file_clock_ns(time.time_ns()) if is_real and assignment.workspace.is_shared else 0
        try:
            outcome = await self._run_to_outcome(attempt)
            if attempt.file_watch is not None:
                outcome = attempt.file_watch.conclude(outcome)
            if since_ns:
                record_period(attempt.assignment, self._resources.output_locks, since_ns)
                if attempt.footprint is not None and isinstance(assignment.node.action, PythonAction):
                    note_python_step(assignment, since_ns)
                if assignment.undoes_key:
                    await note_undone_files(attempt)
            # The attempt's scope has ended, so no cancellation discards the outcome. Its files are still locked.
            # A step that was stopped must settle promptly, so its files are not hashed.
            has_ended = outcome.status in ("succeeded", "failed", "skipped")
            if attempt.footprint is not None and has_ended and not outcome.footprint:
                outcome = replace(outcome, footprint=await attempt.footprint.finish(outcome))
            if assignment.workspace.reports_appends and has_ended and attempt.may_have_written and not outcome.appended:
                outcome = replace(outcome, appended=await attempt.files.find_appended())
            if is_real and outcome.written is None and assignment.app is None:
                outcome = replace(outcome, written=written_paths(attempt, outcome))
        finally:
            if attempt.claim is not None:
                await attempt.claim.release()  # noqa: ASYNC102 - it is shielded
            if attempt.python_step is not None:
                self._resources.output_capture.detach(attempt.python_step)
                attempt.python_step.stop_observing()
            attempt.close()
            self._resources.attempts.remove(attempt)
        return outcome

    async def _run_to_outcome(self, attempt: RunningAttempt) -> Outcome:
        """Run an attempt in its cancel scope, and turn every ending but the worker's closing into an outcome."""
        assignment = attempt.assignment
        kind = type(assignment.node.action)
        is_real = self._mock_handler is None
        outcome: Outcome | None = None  # It stays None if the scope is cancelled before the step has a result.
        try:
            with attempt.scope:
                await trio.lowlevel.checkpoint_if_cancelled()  # the step itself may have no checkpoint

                # Graft's own preparations can be cancelled, but do not count towards the step's timeout.
                await self._process.admit(attempt)
                if kind in self._unprepared and is_real:
                    await PREPARATIONS[kind](self._resources)
                    self._unprepared.discard(kind)
                if self._resources.settings.serves_one_run:
                    has_moved = self._resources.run_directory.enter(assignment)
                    if has_moved:
                        self._resources.process_state.forget_imports()
                is_pinned = False
                if is_real and kind is PythonAction:
                    is_pinned = _enter_code(attempt)
                if assignment.workspace.missing:
                    from graft.worker.files.missing_files import check_start

                    await check_start(attempt)
                if attempt.footprint is not None and kind is not PythonAction:
                    await check_namesakes(attempt)

                attempt.start_timeout()
                # A cache key covers the current files, so it does not describe an earlier version of the code.
                may_reuse = assignment.node.cache is not None and is_real and not (is_pinned and is_edited())
                if may_reuse:
                    from graft.worker.cache.lookup import run_cached  # Flows without a cache start faster.

                    outcome = await run_cached(attempt, self._execute, self._process.load_function)
                else:
                    outcome = await self._execute(attempt)

                if outcome.cache_key and assignment.workspace.appears_in(outcome.value or b""):
                    attempt.log.note("the result is not cached: it contains a path that is private to this run")
                    outcome = replace(outcome, cache_key=())
                elif outcome.cache_key and is_pinned and is_edited():  # It was edited while the step ran.
                    outcome = replace(outcome, cache_key=())

            # A function that has already ended has had its effect, which a late cancellation must not hide.
            if outcome is None and attempt.keeps_result and attempt.completion is not None:
                outcome = await self._succeed(attempt, await attempt.completion())
            if outcome is None:
                outcome = attempt.stopped()
            elif attempt.payloads is not None:  # outside the scope, because the step has finished
                outcome = await attempt.payloads.store_result(outcome)
        except trio.Cancelled as error:  # noqa: ASYNC103 - a stray Cancelled fails the step
            if is_cancelled():  # the worker is closing
                raise
            outcome = self._failure_outcome(attempt, error)  # the step re-raised a stale Cancelled
        except BaseException as error:
            outcome = self._failure_outcome(attempt, error)
        return outcome

    async def _execute(self, attempt: RunningAttempt) -> Outcome:
        """Call the node's handler. A cache hit never gets here, so it needs no slot."""
        assignment = attempt.assignment
        action = assignment.node.action
        if assignment.cache_only:
            raise StepDeferred("shortage", "the result is not cached", is_trusted=True)
        async with self._slots:
            if assignment.workspace.warning:
                attempt.log.note(f"warning: {assignment.workspace.warning}")
            # Python steps claim their outputs later, once their arguments are known.
            claims_here = self._mock_handler is None and not isinstance(action, PythonAction)
            if claims_here and (
                assignment.node.artifacts
                or getattr(action, "output_path", None)
                or assignment.may_read_shared_results()
            ):
                await attempt.files.claim_outputs()
            if attempt.footprint is not None and not isinstance(action, PythonAction):
                await attempt.footprint.watch_command()
            attempt.may_have_written |= isinstance(action, (RunAction, ExecAction))

            try:
                handler = self._mock_handler or self._handlers[type(action)]
                value = await handler(attempt, action)
            except AttemptLost, StepSkipped, Skip:
                raise
            except Exception:
                if assignment.node.artifacts:  # they help to diagnose the failure
                    await attempt.files.store_failure_artifacts()  # noqa: ASYNC120 - bounded by the timeout
                raise

            if type(value) is Outcome:  # The step ran in another process, which has already encoded its result.
                if assignment.node.cache is not None and attempt.payloads is not None and value.value:
                    return replace(value, value=await attempt.payloads.load_result(value.value))  # the cache checks it
                return value
            return await self._succeed(attempt, value)

    async def _succeed(self, attempt: RunningAttempt, value: Any) -> Outcome:
        """Return the outcome for a step's result. Raises StepFailure if that cannot be stored."""
        assignment = attempt.assignment
        action = assignment.node.action
        if assignment.node.artifacts:
            await attempt.files.store_artifacts()
        returns = None if assignment.is_check and _is_check_verdict(action, value) else assignment.node.returns
        data = encode_result(value, returns, assignment.max_result_bytes)
        await attempt.record_result(data)
        redacted = attempt.redact_result(data)
        if redacted != data:
            if is_validator(assignment.node.name):  # Every step would see the mask.
                raise Skip("the param is valid, but contains a secret: each task converts it")
            if getattr(action, "role", "") in ("call", "inline"):  # The flow would compute with the mask.
                title = "the result contains a secret, which cannot be stored"
                raise UnstorableResult("output_schema", title, is_trusted=True)
            attempt.check_redaction(data, redacted)
        return Outcome("succeeded", redacted, state=attempt.state, adds=attempt.adds)

    def _failure_outcome(self, attempt: RunningAttempt, error: BaseException) -> Outcome:
        """Convert `error` to an outcome, or re-raise it if an enclosing scope was cancelled."""
        if isinstance(error, BaseExceptionGroup) and is_cancelled() and _contains_cancelled(error):
            raise error
        failure = classify_exception(error, attempt.assignment.base, attempt.cause)
        attempt.exception = failure.exception
        if failure.exception is not None and attempt.python_step is not None:
            self._resources.output_capture.drain()
            log_traceback(attempt.log, failure.exception, attempt.redactor, attempt.assignment.workspace.bundle)
        # An error while stopping is reported as the stop, unless the function had already ended by itself.
        if attempt.scope.cancel_called and not (attempt.keeps_result and attempt.completion is not None):
            return attempt.stopped(failure)
        return attempt.failed(failure)


def _enter_code(attempt: RunningAttempt) -> bool:
    """Import the run's pinned modules from now on, and return whether it has any. Raises StepFailure."""
    if attempt.resources.code.app_code is not None:
        return False
    from graft.usercode.pinned_code import use_code  # lazy: a run without Python steps does not need it

    workspace = attempt.assignment.workspace
    try:
        if use_code(workspace.code, workspace.code_copy):
            attempt.resources.process_state.forget_imports()
    except TargetProblem as problem:
        raise StepFailure(problem.type, problem.message, problem.hint) from None
    return bool(workspace.code)


def _is_check_verdict(action: Action, value: object) -> bool:
    """Return whether a check reported "did not happen" (False) or "unknown" (None) instead of a result.

    Raises StepFailure if a command or request returns `false`: its success means that the step happened, yet the engine
    would run the step again.
    """
    if value is False and not isinstance(action, PythonAction):
        raise StepFailure(
            "output_schema",
            "the result `false` is ambiguous: it may mean that the step did not happen",
            is_trusted=True,
        )
    return value is False or value is None


def is_cancelled() -> bool:
    """Return whether an enclosing cancel scope is cancelled."""
    return trio.current_effective_deadline() == -math.inf


def _contains_cancelled(group: BaseExceptionGroup[BaseException]) -> bool:
    pending: list[BaseException] = [group]  # `subgroup` could exceed the recursion limit
    while pending:
        error = pending.pop()
        if isinstance(error, trio.Cancelled):
            return True
        if isinstance(error, BaseExceptionGroup):
            pending += error.exceptions
    return False


@contextlib.asynccontextmanager
async def open_worker(
    settings: WorkerSettings | None = None, mock_handler: Handler | None = None, process: WorkerProcess | None = None
) -> AsyncIterator[Worker]:
    """Open a worker. On exit, stop all attempts and their processes without settling them.

    An exception from the block propagates as is, not wrapped in an exception group. By default, the worker owns the
    process in which it runs.
    """
    if process is None:
        raise_file_limit()
        process = OwnedProcess()
    try:
        async with _open_worker(settings or WorkerSettings(), mock_handler, process) as worker:
            yield worker
    except BaseExceptionGroup as group:
        raise_unwrapped(unwrap_group(group))


@contextlib.asynccontextmanager
async def _open_worker(
    settings: WorkerSettings, mock_handler: Handler | None, process: WorkerProcess
) -> AsyncIterator[Worker]:
    async with open_supervisor() as guardians, trio.open_nursery() as background:
        resources = WorkerResources(settings, guardians, background, process)
        try:
            async with trio.open_nursery() as nursery:
                worker = Worker(nursery, resources, process, mock_handler)
                try:
                    yield worker
                finally:
                    worker.stop()
                    nursery.cancel_scope.cancel()
        finally:
            with trio.move_on_after(settings.stop_seconds, shield=True):
                await resources.close()
            background.cancel_scope.cancel()
