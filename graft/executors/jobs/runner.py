"""The job runner: it claims a job, runs its step, and stores the log, the outputs and finally the outcome.

A job that is terminated or whose step is killed leaves no outcome, because only the engine knows why that happened.
"""

from __future__ import annotations

import os
import re
import signal
import sys
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import Final

import msgspec
import trio
from attrs import Factory, frozen
from msgspec.structs import replace

from graft.errors import StorageError, UsageError
from graft.executors import layout
from graft.executors.interface import JobRejected, JobStore, Unavailable
from graft.executors.jobs.command import NO_REQUEST, NO_STORE, WRONG_VERSION
from graft.executors.jobs.logs import LogSender
from graft.executors.jobs.records import Report, Request, decode, encode, failure, output_name, progress_name
from graft.executors.jobs.secrets import VARIABLE, JobSecrets, join_secrets
from graft.executors.jobs.session import RunnerSession
from graft.executors.jobs.stores import open_store
from graft.plan.error_types import JOB_FAILED, JOB_REJECTED
from graft.platform.limits import kernel_kills
from graft.platform.processes import signal_name
from graft.statuses import HOST_LOST
from graft.worker.assignment import Assignment, Outcome
from graft.worker.hosts import wire
from graft.worker.hosts.pool import HostedWorker
from graft.worker.processes.supervisor_client import SupervisorClient

MAX_SESSIONS: Final = 3
CONNECT_SECONDS: Final = 60.0  # how long the store may be unavailable before the step starts
REPORT_SECONDS: Final = 3600.0  # and afterwards, when giving up would waste the step's work
MIN_SEND_SECONDS: Final = 0.5
MAX_SEND_SECONDS: Final = 30.0
SEND_FRACTION: Final = 0.01  # of the elapsed time, so that long jobs do not store too many log chunks
SIGNAL_SECONDS: Final = 0.5  # an engine may signal the step before the runner
KILLED: Final = "signal.SIGKILL"
CHILD_KILLED: Final = f"exit.{128 + signal.SIGKILL}"  # as a shell reports it, but a step may also choose this code
_HOST_EXIT: Final = re.compile(r"it exited with (\d+)|it was killed by (SIG\w+)")


class _Exit(Exception):
    """The job ends without an outcome. The arguments are the exit code and the reason."""


@frozen
class _Job:
    store: JobStore
    owner: str
    key: str
    started_at: float = Factory(time.monotonic)


class Runner:
    """A runner of one job at a time. Jobs share a session only if they have the same run, secrets and variables.

    An engine such as Slurm stops a job by signalling all of its processes. The step may then exit first, even with
    status 0, so its outcome counts only if no signal follows. Only Graft signals a runner that `is_reusable`.
    """

    def __init__(self, supervisor: SupervisorClient, nursery: trio.Nursery, *, is_reusable: bool) -> None:
        self._supervisor, self._nursery, self._is_reusable = supervisor, nursery, is_reusable
        self._sessions: dict[object, RunnerSession] = {}  # least recently used first
        self._store: tuple[object, JobStore] | None = None
        self._interrupt: Callable[[], None] = lambda: None
        self.signal = 0  # the one that terminated the runner

    def terminate(self, number: int) -> None:
        """Stop the current job because of a signal."""
        self.signal = number
        self._interrupt()

    async def close(self) -> None:
        while self._sessions:
            await self._sessions.popitem()[1].close()

    async def run(self, url: str, owner: str, key: str, variables: Mapping[str, str]) -> int:
        """Run a job, and return its exit code. The caller sets its `variables`, except for `VARIABLE`."""
        passed = frozenset(item for item in variables.items() if item[0] != VARIABLE)
        try:
            if self._store is None or self._store[0] != (url, passed):
                self._store = (url, passed), open_store(url)
            job = _Job(self._store[1], owner, key)
            request = await self._before_step(partial(_claim, job, os.urandom(16).hex().encode()))
            await self._run_claimed(job, request, variables.get(VARIABLE), passed)
        except _Exit as stop:
            code, reason = stop.args
        except (Unavailable, UsageError, JobRejected) as error:
            code, reason = NO_STORE, str(error)
        else:
            return 0
        with suppress(OSError):
            print(f"graft: job {key}: {reason}", file=sys.stderr)
        return int(code)

    async def _run_claimed(self, job: _Job, request: Request, encoded: str | None, passed: object) -> None:
        secrets, start = msgspec.json.decode(encoded or "{}", type=JobSecrets), request.start
        run = (job.owner, start.run_id, start.token >> 32, start.workspace.scratch, start.workspace.bundle)
        identity = (run, request.files.directory, request.files.identity, frozenset(secrets.declared.items()), passed)
        is_reusable = False
        try:
            try:
                if request.has_secrets and encoded is None:
                    raise JobRejected(f"the executor did not pass the variable {VARIABLE} to the job")
                request = replace(request, start=join_secrets(start, secrets))
                session = self._sessions.pop(identity, None) or RunnerSession(request, secrets.declared)
                self._sessions[identity] = session
                if len(self._sessions) > MAX_SESSIONS:
                    await self._sessions.pop(next(iter(self._sessions))).close()
                assignment = await self._before_step(partial(session.load, job.store, job.owner, request))
            except FileNotFoundError as error:
                outcome = replace(failure("shortage", f"an input of the job is missing: {error}"), status="lost")
            except (JobRejected, StorageError, OSError) as error:
                outcome = failure(JOB_REJECTED, str(error))
            else:
                is_reusable = await self._run_step(job, request, session, assignment)
                return
            await trio.to_thread.run_sync(self._publish, job, Report(outcome))
        finally:
            if not is_reusable and identity in self._sessions:
                await self._sessions.pop(identity).close()  # noqa: ASYNC102 - jobs are terminated, not cancelled

    async def _run_step(self, job: _Job, request: Request, session: RunnerSession, assignment: Assignment) -> bool:
        """Run the step and report it. Return whether the session can run another."""
        file = session.logs.file(assignment.run_id, assignment.path)
        log = LogSender(job.store, job.owner, job.key, file)
        kills_before = kernel_kills()
        outcome = await self._attempt(job, session.worker(self._supervisor, self._nursery), assignment, log)
        if outcome.status in ("cancelled", "timed_out", "lost"):  # its thread may still be running
            await session.stop_worker()
        has_crashed = outcome.status == "lost" and not outcome.lacks
        if not self.signal and (has_crashed or not self._is_reusable):
            await trio.sleep(SIGNAL_SECONDS)
        if has_crashed:
            outcome = _explain_crash(outcome)
        error_type = outcome.error.type if outcome.error else ""
        is_killed = error_type == KILLED or (error_type == CHILD_KILLED and kernel_kills() > kills_before)
        if self.signal or is_killed:
            with suppress(Unavailable, JobRejected):
                await trio.to_thread.run_sync(log.send)
            raise _terminated(self.signal or signal.SIGKILL)
        is_reusable = await trio.to_thread.run_sync(self._report, job, request, session, outcome, log)
        file.unlink(missing_ok=True)
        return is_reusable

    async def _attempt(self, job: _Job, worker: HostedWorker, assignment: Assignment, log: LogSender) -> Outcome:
        sender, receiver = trio.open_memory_channel[Outcome](1)
        worker.start(assignment, lambda _, outcome: sender.send_nowait(outcome))
        self._interrupt = partial(worker.cancel, assignment.key, assignment.token)
        started_at, sent = trio.current_time(), None
        while True:
            interval = MIN_SEND_SECONDS + (trio.current_time() - started_at) * SEND_FRACTION
            with trio.move_on_after(min(interval, MAX_SEND_SECONDS)):
                return await receiver.receive()
            with suppress(Unavailable, JobRejected):
                await trio.to_thread.run_sync(log.send)
                for _, note in worker.progress(assignment.key[0]):
                    if note != sent:
                        data = encode(wire.Heartbeat(0, note.text, note.at))
                        await trio.to_thread.run_sync(job.store.put, progress_name(job.owner, job.key), data)
                        sent = note

    async def _before_step[T](self, function: Callable[[], T]) -> T:
        """Call a function that uses the store, and abandon it if the runner is terminated."""
        with trio.CancelScope() as scope:
            self._interrupt = scope.cancel
            if not self.signal:
                result = await trio.to_thread.run_sync(self._retry, function, CONNECT_SECONDS, abandon_on_cancel=True)
        if self.signal:
            raise _terminated(self.signal)
        return result

    # These methods block

    def _report(self, job: _Job, request: Request, session: RunnerSession, outcome: Outcome, log: LogSender) -> bool:
        """Store the outputs and the outcome, and return whether that was possible."""
        with suppress(JobRejected):  # a log that does not fit never fails the step
            self._retry(partial(log.send, keep_tail=True))
        try:
            report, uploads = session.report(request, outcome)
            for sha256, path in uploads.items():
                self._retry(partial(job.store.put, output_name(job.owner, job.key, sha256), path))
            self._publish(job, replace(report, log_chunks=log.count, log_tail=log.tail))
        except (JobRejected, StorageError, OSError) as error:
            with suppress(JobRejected):
                self._retry(log.send)
            outcome = failure(JOB_FAILED, f"the step finished, but its outputs cannot be stored: {error}")
            self._publish(job, Report(outcome, log_chunks=log.count))
            return False
        return True

    def _publish(self, job: _Job, report: Report) -> None:
        report = replace(report, took_ms=round((time.monotonic() - job.started_at) * 1000))
        self._retry(partial(job.store.put, layout.outcome_name(job.owner, job.key), encode(report)))

    def _retry[T](self, function: Callable[[], T], seconds: float = REPORT_SECONDS) -> T:
        deadline, delay = time.monotonic() + seconds, 0.1
        while True:
            try:
                return function()
            except Unavailable:
                if self.signal or time.monotonic() > deadline:
                    raise
            time.sleep(delay := min(2 * delay, 3.0))


def _claim(job: _Job, token: bytes) -> Request:
    """Claim a job, then read its request. Clean-up removes them in the opposite order, so a late runner finds none."""
    store, claim = job.store, layout.claim_name(job.owner, job.key)
    if store.url.startswith("/") and not os.access(store.url, os.W_OK | os.X_OK):
        raise _Exit(NO_STORE, f"the job store {store.url} is missing or not writable")
    if store.claim(claim, token) != token:
        raise _Exit(layout.DUPLICATE_EXIT_CODE, "it has been claimed already")
    if (data := store.get(layout.request_name(job.owner, job.key))) is None:
        store.remove([claim])
        raise _Exit(NO_REQUEST, f"its request is not in {store.url}")
    try:
        return decode(data, Request)
    except ValueError as error:
        raise _Exit(WRONG_VERSION, f"its request cannot be read: {error}") from None


def _terminated(number: int) -> _Exit:
    return _Exit(128 + number, f"stopped by {signal_name(number)}")


def _explain_crash(outcome: Outcome) -> Outcome:
    """Blame the step for the exit of its host, since nothing else runs there."""
    if outcome.error is None or (match := _HOST_EXIT.match(outcome.error.title.removeprefix(HOST_LOST))) is None:
        return outcome
    error_type = f"exit.{match[1]}" if match[1] else f"signal.{match[2]}"
    return failure(error_type, f"the step's process ended before the function returned: {match[0]}")
