"""The attempts of a member that run as external jobs, and the removal of settled jobs.

Each attempt has a task that stages the job, waits for the tracker's verdict and collects the outcome. Cancelling it
only detaches from the job. A job is stopped only if the committed state says so, in `Step.ending`.

Jobs are removed once their attempts have settled, including the orphans that a crash or `graft resolve` left behind.
Only the applied state decides what is removed. A settled job never becomes live again, so a member with a stale state
or no lease cannot remove one that its successor needs.
"""

from __future__ import annotations

import logging
import math
import os
from collections import defaultdict
from collections.abc import Awaitable, Callable, Container, Mapping
from contextlib import nullcontext, suppress
from functools import partial
from pathlib import Path
from typing import Final

import trio
from attrs import Factory, define, evolve
from msgspec.structs import replace

from graft.api.bundles import split_base
from graft.dispatch.jobs.sessions import ExecutorSession, ExecutorSessions, Target
from graft.dispatch.jobs.settings import JobSettings
from graft.engine import jobs
from graft.engine.commands import ForgetJobs, JobReport, ReportJobs
from graft.engine.driver.attempts import JobAttempt
from graft.engine.driver.host import Host
from graft.engine.records import HOUR_MS, JobRecord
from graft.engine.replay_rules import PREEMPTION_RULES
from graft.engine.retries import SHORTAGE
from graft.engine.scheduler.placement import has_executor
from graft.errors import GraftError, NoQuorum, Rejected
from graft.executors.cheapest import CheapestExecutor
from graft.executors.interface import Job, JobRejected, JobStatus, Unavailable
from graft.executors.jobs.command import WRONG_VERSION, explain_exit
from graft.executors.jobs.records import reported_ms
from graft.executors.jobs.transport import RunOrigin
from graft.executors.layout import request_name
from graft.executors.tracking.records import ENGINE_OUTAGE, STORE_OUTAGE, Verdict
from graft.formatting import duration
from graft.ids import StepKey
from graft.plan import ErrorRecord, Node
from graft.plan.error_types import JOB_FAILED, JOB_REJECTED, PREEMPTED, is_definite
from graft.security.keys.variables import without_master_key
from graft.statuses import JOB_NEVER_STARTED, JOB_PREFIX, OUTAGE_PREFIX
from graft.usercode.environments.flow_base import base_directory
from graft.utilities.caches import LruCache
from graft.utilities.exception_groups import unwrap_group
from graft.utilities.safe_text import shorten
from graft.worker.assignment import Assignment, JobHandle, Outcome, Settle
from graft.worker.failures import DETAIL_CHARS, TITLE_CHARS, AttemptLost
from graft.worker.heartbeat import ProgressNote
from graft.worker.hosts.caller import CallerEnvironment

POLL_SECONDS: Final = 0.5
RETRY_SECONDS: Final = 60.0
LISTING_SECONDS: Final = 300.0
EXIT_SECONDS: Final = 15.0  # how long a stopping process waits for its own jobs to be removed
SHORT_EXIT_SECONDS: Final = 3.0  # and for unstarted ones or those of earlier processes, whose engine may be gone
EXPIRY_MS: Final = 7 * 86_400_000  # until a job that cannot be removed is forgotten

log = logging.getLogger("graft.executors")

REPORT_SECONDS: Final = 1.0  # statuses are batched, so short jobs cost no log entry
MAX_REPORTS: Final = 1000  # per log entry
MAX_RETRY_SECONDS: Final = 10.0
CLOSE_SECONDS: Final = 30.0
CACHED_CONTEXTS: Final = 256
VANISHED: Final = Verdict("uncertain", reason="its job may have run, but is no longer in the job store")


# Removing jobs


class Reaper:
    """The task that removes jobs from their executor and store, and then deletes their records.

    Attributes:
        known: The session of each job that this process has handled, or None if the job was never staged.
        unstarted: The jobs that were cancelled before they started, and so can never run.
    """

    def __init__(self, host: Host, sessions: ExecutorSessions, nursery: trio.Nursery) -> None:
        self._host, self._sessions, self._nursery = host, sessions, nursery
        self.known: dict[str, ExecutorSession | None] = {}
        self.unstarted: set[str] = set()
        self._removing: set[str] = set()
        self._retry_at: dict[str, float] = {}
        self._progress = trio.lowlevel.ParkingLot()

    async def run(self) -> None:
        self._nursery.start_soon(self._list_periodically)
        while True:
            await trio.sleep(POLL_SECONDS)
            self._poll()

    async def finish(self, *, everything: bool) -> None:
        """Remove what can be removed before the process exits. With `everything`, cancel live jobs too."""
        only_unstarted = self.known and self.known.keys() <= self.unstarted
        with trio.move_on_after(EXIT_SECONDS if self._sessions.all() and not only_unstarted else SHORT_EXIT_SECONDS):
            self._poll(everything=everything)
            while self._removing:
                await self._progress.park()
            for session in self._sessions.all():
                with suppress(Unavailable):
                    await session.transport.sweep()

    def _poll(self, *, everything: bool = False) -> None:
        state, now = self._host.engine.state, trio.current_time()
        settled = [key for key, job in state.jobs.items() if jobs.step_of(state, job) is None and self._is_mine(job)]
        # A submission of this member may have arrived after its successor had removed the job.
        forgotten = [key for key in self.known if everything or key not in state.jobs]
        batches = defaultdict[object, list[str]](list)
        for key in sorted({*settled, *forgotten} - self._removing):
            if self._retry_at.get(key, -math.inf) > now:
                continue
            job = state.jobs.get(key)
            if job is not None and 0 < job.settled_at < state.meta.wall - EXPIRY_MS and key not in self.known:
                log.warning("giving up on removing the job %s from the executor %s", key, job.executor)
                self.known[key] = None
            batch = self.known[key] if job is None or key in self.known else (job.executor, job.base, job.owner)
            batches[batch].append(key)
        for keys in batches.values():
            self._removing.update(keys)
            self._nursery.start_soon(self._remove, keys, None if keys[0] in self.known else state.jobs[keys[0]])

    def _is_mine(self, job: JobRecord) -> bool:
        """Return whether this member tracked a job last, or is the first that can replace the one that did."""
        members = self._host.engine.state.members.values()
        able = [
            member.id for member in members if member.live and not member.standby and has_executor(member, job.executor)
        ]
        return self._host.member == (job.member if job.member in able else min(able, default=""))

    async def _remove(self, keys: list[str], first: JobRecord | None) -> None:
        """Remove jobs of one session. `first` is the record of one of them if the session is not known."""
        try:
            with trio.fail_after(LISTING_SECONDS):
                session = self.known.get(keys[0]) if first is None else await self._reconnect(first)
                if session is not None:
                    for key in keys:
                        session.tracker.release(key)
                    await session.tracker.drain(*keys)
                await self._host.submitter.request(ForgetJobs(tuple(keys), **self._host.stamp()))
        except Exception as error:
            log.info("cannot remove %d jobs yet, such as %s: %r", len(keys), keys[0], error)
            self._retry_at |= dict.fromkeys(keys, trio.current_time() + RETRY_SECONDS)
        else:
            for key in keys:
                self.known.pop(key, None)
                self.unstarted.discard(key)
                self._retry_at.pop(key, None)
        finally:
            self._removing.difference_update(keys)
            self._progress.unpark_all()

    async def _reconnect(self, job: JobRecord) -> ExecutorSession:
        is_local = self._host.environment.transport is None or job.is_local
        project = project_of(job.base) if is_local else None
        return await self._sessions.get(await self._sessions.resolve(job.executor, project), job.owner)

    async def _list_periodically(self) -> None:
        """Remove jobs without a record. Another owner's are left alone, since this store may be a copy."""

        async def recorded() -> Container[str]:
            await trio.lowlevel.checkpoint()
            return self._host.engine.state.jobs

        while True:
            await trio.sleep(LISTING_SECONDS)
            for session in self._sessions.all():
                if session.owner == jobs.owner_of(self._host.incarnation):
                    with suppress(Exception), trio.move_on_after(LISTING_SECONDS):  # the next round retries
                        await session.tracker.remove_orphans(recorded)


def project_of(base: str) -> Path:
    """Return the directory in which a local command looks for the executors of a run."""
    return Path() if split_base(base) else Path(base_directory(base))


# Running jobs


class _Vanished(Exception):
    """The job store has lost a `once` job that may have been submitted."""


@define(eq=False)
class _RunContext:
    """What the jobs of one generation of a run share on one executor."""

    environment: CallerEnvironment
    origin: RunOrigin
    is_local: bool  # a local command runs it, so the project's settings apply
    target: Target | None = None
    lock: trio.Lock = Factory(trio.Lock)


@define(eq=False)
class _Task:
    assignment: Assignment
    handle: JobHandle
    attempt: JobAttempt
    context: _RunContext
    settle: Settle
    is_cancelled: bool
    scope: trio.CancelScope = Factory(trio.CancelScope)  # cancelled to detach
    waiting: trio.CancelScope = Factory(trio.CancelScope)  # cancelled to stop the job
    session: ExecutorSession | None = None
    running_since: float = math.inf  # when this member first saw the job running

    def duration_ms(self, report: bytes) -> float:
        """Return how long the job ran: as it reported, or else as this member observed."""
        reported = reported_ms(report)
        return max(0, trio.current_time() - self.running_since) * 1000 if reported is None else reported

    def interruptible(self) -> trio.CancelScope:
        self.waiting = trio.CancelScope()
        return self.waiting

    def error(self, type: str, title: str, detail: str = "") -> ErrorRecord:
        assignment = self.assignment
        return ErrorRecord(
            type, shorten(title, TITLE_CHARS), shorten(detail, DETAIL_CHARS), assignment.path, assignment.attempt
        )


class ExternalRunner:
    """A runner of jobs. Its tasks are shielded until `close`, so that an interrupted command still cleans up."""

    _sessions: ExecutorSessions
    _reaper: Reaper

    def __init__(self, host: Host, settings: JobSettings, nursery: trio.Nursery) -> None:
        self._host, self._settings = host, settings
        self._tasks: dict[StepKey, _Task] = {}
        self._contexts = LruCache[object, _RunContext](CACHED_CONTEXTS)
        self._reports: dict[str, JobReport] = {}
        self._starts, starts = trio.open_memory_channel[Callable[[], Awaitable[None]]](math.inf)
        nursery.start_soon(self._serve, starts)

    async def _serve(self, starts: trio.MemoryReceiveChannel[Callable[[], Awaitable[None]]]) -> None:
        with trio.CancelScope(shield=True) as scope:
            async with trio.open_nursery() as connections:
                self._sessions = ExecutorSessions(self._settings, connections)
                self._sessions.on_closed = self._sessions_closed
                async with trio.open_nursery() as nursery:
                    self._reaper = Reaper(self._host, self._sessions, nursery)
                    nursery.start_soon(self._reaper.run)
                    nursery.start_soon(self._report_periodically)
                    async for run in starts:
                        nursery.start_soon(run)
                    await self._reaper.finish(everything=self._settings.is_ephemeral)
                    nursery.cancel_scope.cancel()
                scope.relative_deadline = CLOSE_SECONDS
                self._sessions.close()

    def close(self) -> None:
        """Detach from all jobs, and start removing those that have settled."""
        for key, task in list(self._tasks.items()):
            self.detach(key, task.assignment.token)
        self._starts.close()

    def start(
        self,
        assignment: Assignment,
        settle: Settle,
        environment: CallerEnvironment,
        local: Callable[[Assignment, Settle], None],
        *,
        is_local: bool,
    ) -> None:
        """Submit an attempt's job or reattach to it. The worker behind `local` looks up cached results."""
        key, state, handle = assignment.key, self._host.engine.state, assignment.job
        attempt, step = self._host.attempts.job_attempt(key, assignment.token), state.steps.get(key)
        if attempt is None or step is None or handle is None:
            return  # it was detached while its bundle or environment was prepared
        if (previous := self._tasks.get(key)) is not None:
            if previous.attempt is attempt:
                return
            self.detach(key, previous.assignment.token)
        run = state.run_of(step)
        identity = (run.no, run.generation, handle.executor, id(environment))
        if (context := self._contexts.get(identity)) is None:
            inherited = without_master_key(environment.variables)
            variables = {os.fsdecode(name): os.fsdecode(value) for name, value in inherited.items()}
            directory = os.fsdecode(environment.directory) if is_local else ""
            origin = RunOrigin(base=run.base, plan=state.plans[run.plan].plan, variables=variables, directory=directory)
            context = self._contexts.put(identity, _RunContext(environment, origin, is_local))
        task = self._tasks[key] = _Task(assignment, handle, attempt, context, settle, bool(step.ending))
        with suppress(trio.ClosedResourceError):
            self._starts.send_nowait(partial(self._run, task, local))

    def cancel(self, key: StepKey, token: int) -> None:
        task = self._tasks.get(key)
        if task is not None and task.assignment.token == token and not task.is_cancelled:
            task.is_cancelled = True
            task.waiting.cancel()

    def detach(self, key: StepKey, token: int) -> None:
        task = self._tasks.get(key)
        if task is not None and task.assignment.token == token:
            del self._tasks[key]
            task.scope.cancel()
            if task.session is not None:
                task.session.tracker.detach(task.handle.key)

    def progress(self, run_no: int) -> list[tuple[StepKey, ProgressNote]]:
        return [
            (key, note)
            for key, task in self._tasks.items()
            if key[0] == run_no and task.session and (note := task.session.transport.progress(task.handle.key))
        ]

    def _sessions_closed(self, sessions: list[ExecutorSession]) -> None:
        """Give up the attempts of an executor that has crashed. The engine hands them over."""
        self._reaper.known = {key: session for key, session in self._reaper.known.items() if session not in sessions}
        for key, task in list(self._tasks.items()):
            if task.session in sessions:
                task.session = None
                self.detach(key, task.assignment.token)
                task.settle(task.assignment, Outcome("lost", error=task.error(SHORTAGE, "the executor crashed")))

    # One attempt

    async def _run(self, task: _Task, local: Callable[[Assignment, Settle], None]) -> None:
        with task.scope:
            try:
                outcome = await self._outcome(task, local)
            except Exception as error:  # if the job may run, this only detaches the attempt
                outcome = _rejection(task, unwrap_group(error))
        if task.scope.cancel_called:
            return
        self._reports.pop(task.handle.key, None)
        if task.attempt.may_run:
            self.detach(task.assignment.key, task.assignment.token)
        else:
            del self._tasks[task.assignment.key]
            self._reaper.known.setdefault(task.handle.key, None)
            if outcome.status == "cancelled" and outcome.error is not None and outcome.error.type == SHORTAGE:
                self._reaper.unstarted.add(task.handle.key)
        task.settle(task.assignment, outcome)

    async def _outcome(self, task: _Task, local: Callable[[Assignment, Settle], None]) -> Outcome:
        """Return the step's cached result, or else that of its job."""
        if task.assignment.recall is None or task.attempt.may_run or task.is_cancelled:
            return await self._job_outcome(task)
        send, receive = trio.open_memory_channel[Outcome](1)
        local(replace(task.assignment, cache_only=True), lambda _, outcome: send.send_nowait(outcome))
        lookup = await receive.receive()
        if lookup.status == "succeeded" or lookup.lacks:
            return lookup
        # Later lookups happen here too, so the result depends on this member's variables and files.
        outcome = await self._job_outcome(task)
        return (
            replace(outcome, dependencies=outcome.dependencies + lookup.dependencies) if outcome.cache_key else outcome
        )

    async def _job_outcome(self, task: _Task) -> Outcome:
        """Wait until the end of the job is confirmed, however long the step is uncertain."""
        if task.attempt.has_finished:  # restarted after an input was fetched, but a key runs only once
            return Outcome("lost", error=task.error(SHORTAGE, "an input file was not on this member"))
        target = await self._resolve(task)
        confirm_seconds, delay = target.definition.common.confirm_timeout, 0.25
        deadline = trio.current_time() + confirm_seconds
        while task.attempt.may_run or not task.is_cancelled:
            try:
                with task.interruptible():
                    task.session = await self._sessions.get(target, task.handle.owner)
                if task.session is None or task.waiting.cancel_called:
                    continue
                if (outcome := await self._follow(task, task.session, target)) is not None:
                    await trio.lowlevel.checkpoint_if_cancelled()
                    task.attempt.may_run, task.attempt.has_finished = False, True
                    return outcome
                delay = confirm_seconds
            except Unavailable as error:
                self._report_status(task, target, JobStatus("unknown", reason=f"{ENGINE_OUTAGE}{error}"))
                if trio.current_time() >= deadline:
                    self._report_doubt(task, f"the executor {task.handle.executor} is unavailable: {error}")
            delay = min(2 * delay, MAX_RETRY_SECONDS, confirm_seconds)
            with task.interruptible():
                await trio.sleep(delay)
        return _never_started(task)

    async def _resolve(self, task: _Task) -> Target:
        context = task.context
        if context.target is not None:
            return context.target
        async with context.lock:
            if context.target is None:
                project = project_of(context.origin.base) if context.is_local else None
                environ: Mapping[str, str] = context.origin.variables if context.is_local else os.environ
                context.target = await self._sessions.resolve(task.handle.executor, project, environ)
            return context.target

    async def _follow(self, task: _Task, session: ExecutorSession, target: Target) -> Outcome | None:
        """Track the job until it has a verdict. Return None if that makes the step uncertain."""
        key, assignment, tracker, is_adopted = task.handle.key, task.assignment, session.tracker, task.attempt.may_run
        self._reaper.known[key] = session
        prepared = None
        with suppress(JobRejected) if task.is_cancelled else nullcontext():  # a missing secret must not block a cancel
            prepared = session.transport.prepare(key, assignment, task.context.origin)
        with session.transport.following(key, assignment):
            verdict = None
            if prepared and not task.is_cancelled:
                with task.interruptible():
                    verdict = await self._submit(task, session, target, *prepared)
            await trio.lowlevel.checkpoint_if_cancelled()
            if verdict is None and not task.attempt.may_run:  # never submitted, so there is nothing to confirm
                return _never_started(task)
            verdict = verdict or await self._cancel_job(key, session)
            is_restartable = verdict.error_type == PREEMPTED and self._host.engine.state.meta.rules >= PREEMPTION_RULES
            if is_restartable and (not verdict.started or _may_overlap(assignment.node)):
                verdict = evolve(verdict, kind="failed")  # even if its machine has not confirmed the end
            # A job that provably never ran is reported as uncertain first, so that the outage is noticed.
            may_replace = task.is_cancelled or (is_adopted and assignment.node.effect != "once")
            if verdict.kind == "uncertain" and (verdict.started or not may_replace):
                await trio.lowlevel.checkpoint_if_cancelled()
                tracker.detach(key)
                self._report_doubt(task, verdict.reason if verdict.started else f"it never started: {verdict.reason}")
                return None
            hourly_cost = target.definition.common.hourly_cost
            if isinstance(session.executor, CheapestExecutor):
                hourly_cost = await tracker.retry(partial(session.executor.hourly_cost, session.owner, key))
            if hourly_cost:
                task.attempt.cost = hourly_cost * task.duration_ms(verdict.outcome) / HOUR_MS
            collect = partial(session.transport.collect, key, assignment, verdict.outcome or None)
            outcome = await tracker.retry(collect) if prepared else None
        return outcome or _outcome_of(task, verdict, is_adopted=is_adopted)

    async def _submit(
        self, task: _Task, session: ExecutorSession, target: Target, job: Job, stage: Callable[[], Awaitable[None]]
    ) -> Verdict:
        key, attempt, is_adopted = task.handle.key, task.attempt, task.attempt.may_run
        is_once = task.assignment.node.effect == "once"
        python = target.definition.common.python or getattr(session.executor, "default_python", "")
        job = evolve(job, command=(python or os.fsdecode(task.context.environment.interpreter), *job.command[1:]))
        if is_once and not self._host.engine.state.jobs[key].is_staged:
            await stage()
            await session.tracker.require_exclusive_claims(key)
            await self._commit_staged(task)

        async def stage_if_safe() -> None:
            if not is_once:
                await stage()
            elif is_adopted:
                raise _Vanished
            await trio.lowlevel.checkpoint_if_cancelled()
            attempt.may_run = True

        try:
            on_status = partial(self._report_status, task, target)
            return await session.tracker.run(job, stage_if_safe, adopt=is_adopted, on_status=on_status)
        except _Vanished:
            return VANISHED

    async def _cancel_job(self, key: str, session: ExecutorSession) -> Verdict:
        """Stop a job. Winning its claim proves nothing in a store that has lost the job."""
        verdict = await session.tracker.cancel(key)
        if verdict.started or not self._host.engine.state.jobs[key].is_staged:
            return verdict
        read_request = partial(session.store.get, request_name(session.owner, key))
        return verdict if await trio.to_thread.run_sync(read_request, abandon_on_cancel=True) else VANISHED

    async def _commit_staged(self, task: _Task) -> None:
        """Record that a `once` job may be submitted, so that an empty job store never passes for "not yet"."""
        report = self._report(task)._replace(is_staged=True)
        while True:
            with suppress(Rejected, NoQuorum):
                await self._host.submitter.request(ReportJobs((report,), **self._host.stamp()))
            if self._host.engine.state.jobs[report.key].is_staged:
                return
            await trio.sleep(REPORT_SECONDS)

    # Reports

    def _report(self, task: _Task) -> JobReport:
        return JobReport(task.handle.key, task.assignment.token, is_local=task.context.is_local)

    def _report_status(self, task: _Task, target: Target, status: JobStatus) -> None:
        if status.state == "running":
            task.running_since = min(task.running_since, trio.current_time())
        reason = status.reason
        if reason.startswith((ENGINE_OUTAGE, STORE_OUTAGE)):
            limit, cause = duration(target.definition.common.confirm_timeout * 1000), reason.removeprefix(ENGINE_OUTAGE)
            reason = f"{OUTAGE_PREFIX}{task.handle.executor} (retrying for up to {limit}): {cause}"
        text = f"{JOB_PREFIX}{status.job_id or task.handle.key} on {task.handle.executor} is {status.state}"
        text = shorten(f"{text}: {reason}" if reason else text, TITLE_CHARS)
        self._reports[task.handle.key] = self._report(task)._replace(status=text, is_staged=bool(status.job_id))

    def _report_doubt(self, task: _Task, reason: str) -> None:
        step = self._host.engine.state.steps.get(task.assignment.key)
        if step is not None and step.status != "uncertain":
            report = self._reports.pop(task.handle.key, self._report(task))._replace(doubt=shorten(reason, TITLE_CHARS))
            self._host.submitter.submit(ReportJobs((report,), **self._host.stamp()))

    async def _report_periodically(self) -> None:
        while True:
            await trio.sleep(REPORT_SECONDS)
            reports, self._reports = tuple(self._reports.values()), {}
            for start in range(0, len(reports), MAX_REPORTS):
                self._host.submitter.submit(ReportJobs(reports[start : start + MAX_REPORTS], **self._host.stamp()))


def _may_overlap(node: Node) -> bool:
    """Return whether a step can continue while an earlier attempt may still be running on an unreachable machine."""
    return node.effect != "once" and node.undo is None and node.concurrency is None and not node.uses


def _outcome_of(task: _Task, verdict: Verdict, *, is_adopted: bool) -> Outcome:
    """Describe a job that ended without an outcome. A `shortage` tells the engine that the step had no effect."""
    is_outdated = is_adopted and not verdict.started and verdict.exit_code == WRONG_VERSION  # queued before an upgrade
    if verdict.kind == "failed" and not is_outdated:
        hint = (
            explain_exit(verdict.exit_code)
            if verdict.error_type == JOB_FAILED and verdict.exit_code is not None
            else ""
        )
        detail = f"{JOB_PREFIX}{verdict.job_id or task.handle.key} on {task.handle.executor}\n{hint}".strip()
        is_implied = verdict.started or is_definite(verdict.error_type)
        title = verdict.reason if is_implied else f"{JOB_NEVER_STARTED}: {verdict.reason}"
        return Outcome("failed", error=task.error(verdict.error_type, title, detail))
    if not task.is_cancelled:
        return Outcome("lost", error=task.error(SHORTAGE, verdict.reason))
    may_have_run = verdict.started or is_adopted  # a copy of this store may have run and removed it
    return Outcome("cancelled") if may_have_run else _never_started(task)


def _never_started(task: _Task) -> Outcome:
    return Outcome("cancelled", error=task.error(SHORTAGE, JOB_NEVER_STARTED))


def _rejection(task: _Task, error: BaseException) -> Outcome:
    if isinstance(error, AttemptLost):
        return Outcome("lost", error=task.error(error.type, error.title), lacks=error.missing_blob)
    if isinstance(error, GraftError):
        title, detail = error.message, error.hint or ""
    else:
        title, detail = str(error) if isinstance(error, JobRejected) else f"{type(error).__name__}: {error}", ""
    return Outcome("failed", error=task.error(JOB_REJECTED, title, detail))
