"""What the tracker knows about one job, and what follows from it."""

from __future__ import annotations

import math
from typing import Final

from attrs import define, evolve

from graft.executors.interface import Job, JobStatus
from graft.executors.layout import DUPLICATE_EXIT_CODE
from graft.executors.tracking.records import STORE_OUTAGE, Inspect, TrackerConfig, Verdict
from graft.formatting import duration
from graft.plan.error_types import JOB_FAILED, PREEMPTED

_NEW: Final = JobStatus("pending")
NEVER: Final = math.inf
ABSENCE_SECONDS: Final = 30.0
"""How long the engine may omit an unclaimed job before it is submitted again."""


@define(eq=False)
class TrackedJob:
    """The evidence about a job. A time is `NEVER` while its condition does not hold."""

    key: str
    job: Job | None  # None if it is only to be stopped
    is_adopted: bool
    status: JobStatus = _NEW
    verdict: Verdict | None = None
    rejection: Verdict | None = None

    is_accepted: bool = False  # the engine has acknowledged or listed it
    is_claimed: bool = False
    has_outcome: bool = False
    has_duplicate: bool = False  # the engine's status may describe a runner other than the one with the claim
    is_gone: bool = False  # the engine has nothing left to stop

    absent_since: float = NEVER
    blocked_since: float = NEVER
    unconfirmed_since: float = NEVER
    cancelled_at: float = NEVER
    stopped_at: float = NEVER  # when the engine first acknowledged a `Stop`
    submitted_at: float = -NEVER  # when the last `Submit` returned; NEVER while one is in flight
    next_inspection: float = -NEVER  # NEVER while one is in flight
    next_stop: float = NEVER
    store_error: str = ""
    machine_loss: str = ""  # why the engine gave up on its machine; this outlasts the engine's record of the job

    @property
    def is_wanted(self) -> bool:
        """Whether the job should still run."""
        return self.verdict is None and self.rejection is None and self.cancelled_at == NEVER

    @property
    def is_runner_dead(self) -> bool:
        return self.status.state == "finished" and not self.has_duplicate

    def observe(self, status: JobStatus, now: float) -> None:
        """Record a status."""
        if status.state == "finished" and status.exit_code == DUPLICATE_EXIT_CODE:
            self.has_duplicate = True
        if status.state != "unknown":
            self.machine_loss = ""
        elif status.error_type == PREEMPTED:
            self.machine_loss = status.reason or "its machine was lost"
        is_alive = status.state in ("pending", "running")
        is_blocked = status.state == "pending" and status.error_type
        self.unconfirmed_since = NEVER if is_alive and not self.has_outcome else min(self.unconfirmed_since, now)
        self.blocked_since = min(self.blocked_since, now) if is_blocked else NEVER
        self.status = status if status.job_id else evolve(status, job_id=self.status.job_id)

    def is_missing(self, config: TrackerConfig, now: float) -> bool:
        """Return whether the engine has omitted the job for long enough to submit it, if it is unclaimed."""
        grace = min(ABSENCE_SECONDS, config.confirm_seconds / 4) if self.is_accepted else 0
        return self.is_wanted and now >= self.absent_since + grace

    def inspection(self, config: TrackerConfig, now: float) -> Inspect | None:
        """Return the store request that could lead to a verdict now, if there is one."""
        ending = self._ending(config, now)
        # A successful runner has stored an outcome, however late that becomes visible.
        is_outcome_due = self.status.exit_code == 0 and not self.status.error_type and self.is_wanted
        is_lost = self.is_runner_dead and not is_outcome_due and not self.has_outcome
        timeout = self.timeout_verdict(config, now)
        if self.has_outcome or is_lost or timeout or (ending and not self.is_claimed):
            return Inspect(self.key, self.job is not None, ending or timeout, ending if is_lost else None)
        return None

    def timeout_verdict(self, config: TrackerConfig, now: float) -> Verdict | None:
        """Return the uncertain verdict if the time for confirmation has passed."""
        if now < min(self.unconfirmed_since, self.cancelled_at) + config.confirm_seconds:
            return None
        if self.store_error:
            detail = STORE_OUTAGE + self.store_error
        elif self.status.state != "finished":
            detail = self.machine_loss or self.status.reason or f"its state is {self.status.state}"
        elif self.has_duplicate:
            detail = "it was started twice, and the first process did not report back"
        else:
            detail = "it finished, but its outcome is not in the job store"
        subject = "outcome" if self.cancelled_at == NEVER else "cancellation"
        limit = duration(config.confirm_seconds * 1000)
        is_lost = self.machine_loss and self.is_wanted and not (self.store_error or self.has_outcome)
        reason = f"the job's {subject} was not confirmed within {limit}: {detail}"
        return Verdict("uncertain", error_type=PREEMPTED if is_lost else "", reason=reason)

    def _ending(self, config: TrackerConfig, now: float) -> Verdict | None:
        """Return the verdict that applies if the job neither runs nor has an outcome."""
        status = self.status
        if self.cancelled_at != NEVER:
            return Verdict("cancelled", reason="the job was cancelled")
        if status.state == "finished":
            code = "" if status.exit_code is None else f" (exit status {status.exit_code})"
            reason = status.reason or f"the job ended without an outcome{code}"
            return Verdict("failed", error_type=status.error_type or JOB_FAILED, reason=reason)
        if now >= self.blocked_since + config.pending_seconds:
            return Verdict("failed", error_type=status.error_type, reason=status.reason or "the job cannot start")
        return self.rejection
