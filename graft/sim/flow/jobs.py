"""Mocked jobs on external executors, which keep running while the engine hands them from member to member.

This models the guarantees of the job tracker, which `tests.simulators.executors` tests.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

from attrs import define

from graft.engine.commands import JobReport, ReportJobs
from graft.engine.retries import SHORTAGE
from graft.ids import StepKey
from graft.plan import ErrorRecord
from graft.sim.flow.interfaces import FlowMember
from graft.sim.flow.steps import MockWorker
from graft.worker.assignment import Assignment, Outcome


@define(eq=False)
class MockJob:
    """A job, and the `AttemptHost` of its attempt. `process` and `assignment` are those of the latest handover."""

    process: FlowMember
    assignment: Assignment
    on_finished: Callable[[MockJob], None]
    token: int | None = None  # of the assignment that started it
    outcome: Outcome | None = None
    is_cancelled: bool = False
    id: str = ""  # it runs on no member
    is_paused: bool = False

    def run_callback(self, call: Callable[..., None], *args: Any) -> None:
        call(*args)

    def settled(self, assignment: Assignment, outcome: Outcome) -> None:
        self.outcome = outcome
        self.on_finished(self)

    def call(self, assignment: Assignment, base: Path, done: Callable[[Outcome], None], closure: Any = None) -> bool:
        return False


class MockExecutors:
    """An `AttemptWorker` that runs jobs outside the members, and passes other attempts on to `steps`."""

    def __init__(self, steps: MockWorker, log: Callable[[str, str], None]) -> None:
        self._steps, self._log = steps, log
        self._jobs: dict[str, MockJob] = {}
        self._assigned: dict[tuple[StepKey, int], MockJob] = {}
        self.is_reachable = True

    @property
    def has_jobs(self) -> bool:
        return bool(self._jobs)

    def start(self, process: FlowMember, assignment: Assignment) -> None:
        if assignment.job is None:
            self._steps.start(process, assignment)
            return
        job = self._jobs.setdefault(assignment.job.key, MockJob(process, assignment, self._advance))
        if assignment.token < job.assignment.token:
            return
        if job.token is not None:
            path = self._steps.cluster.labels.path(assignment.run_id, assignment.path)
            self._log(f"reattaches to the job of `{path}`", process.id)
        job.process, job.assignment = process, assignment
        job.is_cancelled |= bool(process.orchestrator.engine.state.steps[assignment.key].ending)
        self._assigned[assignment.key, assignment.token] = job
        self._steps.cluster.attempt_started(assignment.key, assignment.token)
        self._advance(job)

    def stop(self, process: FlowMember, key: StepKey, token: int) -> None:
        if (job := self._assigned.get((key, token))) is None:
            self._steps.stop(process, key, token)
        else:
            job.is_cancelled = True
            self._advance(job)

    def stop_all(self, process: FlowMember) -> None:
        self._steps.stop_all(process)

    def forget(self, process: FlowMember) -> None:
        self._steps.forget(process)

    def exceed_confirm_timeout(self) -> None:
        """Make the steps of all unsettled jobs uncertain."""
        doubt = "the executor is unreachable"
        reports = tuple(JobReport(key, job.assignment.token, doubt=doubt) for key, job in self._jobs.items())
        self._steps.cluster.submit(ReportJobs(reports), lambda applied: None)

    def recover(self) -> None:
        """End an outage."""
        self.is_reachable = True
        for job in self._jobs.values():
            self._advance(job)

    def _advance(self, job: MockJob) -> None:
        if not self.is_reachable:
            return
        if job.outcome is not None:
            self._steps.cluster.after(0, job.process.run_callback, _collect, job.process, job.assignment, job.outcome)
        elif job.token is not None:
            if job.is_cancelled:
                self._steps.stop(job, job.assignment.key, job.token)
        elif job.is_cancelled:
            job.settled(job.assignment, Outcome("cancelled", error=ErrorRecord(SHORTAGE, "the job never started")))
        elif job.process.alive:
            job.token = job.assignment.token
            self._steps.start(job, job.assignment)


def _collect(process: FlowMember, assignment: Assignment, outcome: Outcome) -> None:
    """Settle an attempt, unless the member has detached from its job."""
    if (attempt := process.orchestrator.attempts.job_attempt(assignment.key, assignment.token)) is not None:
        attempt.may_run = False
        process.settled(assignment, outcome)
