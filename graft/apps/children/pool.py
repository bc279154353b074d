"""The pool of child processes, to which a worker delegates the attempts of tasks.

A child runs a whole attempt, from the cache lookup to the logging of its failure, with the same code as any other
worker. The parent makes up an outcome only if the child has died without one.

Children are new interpreters, or with `--preload` forks of a `Template`. A fork of the running worker would inherit the
locks of its threads and the connections of its lifespan.
"""

from __future__ import annotations

import signal
import socket
from collections.abc import Callable, Mapping
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Final

import trio
from attrs import frozen
from msgspec.structs import replace

from graft.apps import logger
from graft.apps.children.child import EXIT_SECONDS, Child, ChildAttempt
from graft.apps.children.messages import KeepResult, Setup
from graft.apps.children.preload.template import Template
from graft.apps.logs import log_failure
from graft.errors import GraftError
from graft.plan import Node
from graft.plan.actions import PythonAction
from graft.plan.apps import NO_WORKER
from graft.plan.validators import is_validator
from graft.platform.launcher import python_command
from graft.statuses import HOST_LOST, LOST_MEMBER
from graft.worker.assignment import Outcome
from graft.worker.attempt import RunningAttempt
from graft.worker.failures import AttemptLost, StepFailure
from graft.worker.heartbeat import ProgressNote, describe_missed_heartbeat
from graft.worker.hosts.losses import KILLED_HINT
from graft.worker.processes.supervisor_client import SpawnFailed, SupervisorClient, SupervisorLost, open_supervisor
from graft.worker.python.sentry_scopes import isolate_scopes

# With `faulthandler`, a task that crashes prints its Python stack.
ARGUMENTS: Final = ("-X", "faulthandler", "-m", "graft.apps.children")
OUTPUT_DESCRIPTORS: Final = (1, 2)
START_SECONDS: Final = 600.0  # A lifespan may load a large model.
RESTART_SECONDS: Final = 1.0
MAX_FAILED_STARTS: Final = 3  # in a row


@frozen
class PoolOptions:
    """The size of a pool, and how its children start."""

    size: int
    max_tasks: int | None  # after which a child is replaced
    setup: Setup
    environment: Mapping[bytes, bytes]
    directory: Path
    on_failure: Callable[[GraftError], None]  # A child cannot be replaced, so the worker should stop.
    template: Template | None = None


class ChildPool:
    """A `Delegate` that runs each task alone in a child. `file_dir` is the worker's blob store."""

    def __init__(self, options: PoolOptions, file_dir: Path | None) -> None:
        self._options = options
        self._setup = replace(options.setup, file_dir=file_dir)
        self._idle: list[Child] = []
        self._waiting = trio.lowlevel.ParkingLot()  # the attempts that need a child

    # Processes

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Keep the pool full until cancelled, and report the start once it is. Raises GraftError before that."""
        async with open_supervisor() as supervisor, trio.open_nursery() as nursery:
            async with trio.open_nursery() as starting:
                for _ in range(self._options.size):
                    starting.start_soon(nursery.start, self._keep_child, supervisor, nursery)
            task_status.started()

    async def _keep_child(  # noqa: ASYNC114 - not started by a context manager
        self, supervisor: SupervisorClient, nursery: trio.Nursery, task_status: trio.TaskStatus[None]
    ) -> None:
        """Start a child, and replace it whenever it exits."""
        child: Child | None = await self._start_child(supervisor, nursery)
        task_status.started()
        while child is not None:
            self._release(child)
            try:
                await child.wait_gone()
            finally:
                child.retire(0 if child.attempts else EXIT_SECONDS)
            if child in self._idle:
                self._idle.remove(child)
                logger.warning("An idle process for tasks %s, and is replaced", child.describe_exit())
                await trio.sleep(RESTART_SECONDS)
            child = await self._start_replacement(supervisor, nursery)

    async def _start_replacement(self, supervisor: SupervisorClient, nursery: trio.Nursery) -> Child | None:
        """Return a new child, or stop the worker, which would otherwise keep attracting steps that it cannot run."""
        failures = 0
        while True:
            try:
                return await self._start_child(supervisor, nursery)
            except GraftError as error:
                failures += 1
                if failures == MAX_FAILED_STARTS:
                    self._options.on_failure(error)
                    return None
                logger.warning("%s; trying again", error.message)
            await trio.sleep(RESTART_SECONDS)

    async def _start_child(self, supervisor: SupervisorClient, nursery: trio.Nursery) -> Child:
        """Return a child that has entered the app. Raises GraftError."""
        await trio.lowlevel.checkpoint_if_cancelled()
        try:
            child = await self._spawn(supervisor)
        except (OSError, SpawnFailed, SupervisorLost) as error:
            raise GraftError(f"cannot start a process for tasks: {error}") from None
        nursery.start_soon(child.run)
        try:
            child.send(self._setup)
            with trio.move_on_after(START_SECONDS):
                await child.wait_until(lambda: child.is_ready)
            if not child.is_ready:
                reason = child.describe_exit() if child.is_gone else f"was not ready after {START_SECONDS:g} s"
                hint = "each process imports the app and enters the lifespan; restart the worker after a change of code"
                raise GraftError(f"a new process for tasks {reason}", hint=hint)
        except BaseException:
            child.retire(0)
            raise
        return child

    async def _spawn(self, supervisor: SupervisorClient) -> Child:
        options = self._options
        ours, theirs = socket.socketpair()
        with ExitStack() as on_failure, theirs:
            on_failure.enter_context(ours)
            ours.setblocking(False)
            theirs.setblocking(True)  # The app may have set a default timeout.
            if options.template is None:
                files = (theirs.fileno(), *OUTPUT_DESCRIPTORS)
                command = python_command(*ARGUMENTS)
                child = Child(ours, await supervisor.spawn(command, options.environment, options.directory, files))
            else:
                child = Child(ours, options.template.fork(theirs))
            on_failure.pop_all()
        return child

    async def _acquire(self) -> Child:
        await trio.lowlevel.checkpoint_if_cancelled()
        while (child := next((child for child in self._idle if child.is_usable), None)) is None:
            await self._waiting.park()
        self._idle.remove(child)
        return child

    def _release(self, child: Child) -> None:
        if child.task_count == self._options.max_tasks:
            child.retire()
        elif not child.is_gone:
            self._idle.append(child)
            self._waiting.unpark()

    # Attempts

    def accepts(self, node: Node) -> bool:
        action = node.action
        return isinstance(action, PythonAction) and action.role in ("task", "call") and not is_validator(node.name)

    async def run_attempt(self, attempt: RunningAttempt, on_progress: Callable[[ProgressNote], None]) -> Outcome:
        grace_seconds = attempt.resources.grace_seconds
        sent = ChildAttempt(attempt.assignment)
        sent.note_run_wait = attempt.note_run_wait
        child = None
        with attempt.scope:
            child = await self._acquire()
            child.on_progress = lambda _, progress: on_progress(progress)
            child.start(sent)
            await child.wait_settled(sent, grace_seconds)
        if child is None:
            return attempt.failed(AttemptLost(NO_WORKER, "its worker did not start the step", is_trusted=True))
        if attempt.scope.cancelled_caught:
            sent.cancelled_at = trio.current_time()
            if attempt.keeps_result:
                child.send(KeepResult(sent.number))
            child.cancel(sent)
            await child.wait_settled(sent, grace_seconds)

        if sent.outcome is not None and sent.outcome.status not in ("cancelled", "timed_out"):
            if not sent.outcome.lacks:
                child.task_count += 1
            self._release(child)
            return sent.outcome

        # Even a stopped task that has returned may have left a thread or a subprocess, which its retry must not meet.
        has_crashed = not child.is_usable
        child.retire(min(grace_seconds, sent.stops_at + grace_seconds - trio.current_time()))
        await child.wait_gone()
        if sent.outcome is not None:
            return sent.outcome
        isolate_scopes(attempt.assignment)
        outcome = await _report_crash(attempt, child) if has_crashed else _report_kill(attempt, sent)
        await log_failure(attempt, outcome)
        return outcome.with_heartbeat(None if sent.progress is None else sent.progress.value)


async def _report_crash(attempt: RunningAttempt, child: Child) -> Outcome:
    """Log that a task's process has died, and return the outcome that repeats the step."""
    assignment = attempt.assignment
    cause = f"the task's process {child.describe_exit()}"
    attempt.log.note(cause)
    if assignment.node.effect != "once":  # `log_failure` reports that such a step may have taken effect.
        fields = {"step": assignment.path, "run_id": assignment.run_id, "title": cause}
        message = "The step %(step)s of run %(run_id)s was lost: %(title)s"
        with suppress(Exception):  # A handler may block or fail.
            await trio.to_thread.run_sync(logger.error, message, fields, abandon_on_cancel=True)
    detail = KILLED_HINT if child.process.status == -signal.SIGKILL and not child.problem else ""
    return attempt.failed(AttemptLost(LOST_MEMBER, HOST_LOST + cause, detail, is_trusted=True))


def _report_kill(attempt: RunningAttempt, sent: ChildAttempt) -> Outcome:
    """Note that a stopped task's process has been killed, and return the outcome that its child would have sent."""
    seconds = attempt.resources.grace_seconds
    attempt.log.note(f"the task was still running {seconds:g} s after it was stopped, so its process was killed")
    limit_ms = attempt.assignment.node.heartbeat_ms
    if limit_ms is None or attempt.cancel_requested or sent.stops_at != sent.heartbeat_due_at:
        return attempt.stopped()
    title, detail = describe_missed_heartbeat(limit_ms / 1000, sent.progress)
    return Outcome("timed_out", error=attempt.record(StepFailure("heartbeat", title, detail, is_trusted=True)))
