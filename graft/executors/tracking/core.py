"""The sans-IO state machine that follows the jobs of one owner on one executor.

The job store decides what happened, and the engine's status only explains a missing outcome. A definite verdict needs
one of three proofs:

* The runner stored an outcome.
* Graft won the job's claim, so no runner ever will.
* The engine reports that the only runner is dead, and Graft won the outcome's name.

An unreachable engine, a job that it does not list and the exit of a duplicate prove nothing. They lead to an uncertain
verdict after `confirm_seconds`. Nothing here is durable: a new worker rebuilds it from the engine and the store.
"""

from __future__ import annotations

import math
from typing import Final

from attrs import define, evolve

from graft.executors.interface import Job, JobStatus
from graft.executors.layout import DUPLICATE_EXIT_CODE
from graft.executors.tracking.records import (
    ENGINE_OUTAGE,
    STORE_OUTAGE,
    Cancel,
    Detach,
    Done,
    Effect,
    Event,
    Failed,
    Inspect,
    Inspected,
    Listed,
    ListOutcomes,
    Rejected,
    Release,
    Remove,
    Report,
    Request,
    Stop,
    Submit,
    Tick,
    Track,
    TrackerConfig,
    Verdict,
    Watch,
    Watched,
)
from graft.formatting import duration
from graft.plan.error_types import JOB_FAILED, PREEMPTED, UNSCHEDULABLE, is_definite

_NEW: Final = JobStatus("pending")
NEVER: Final = math.inf
ABSENCE_SECONDS: Final = 30.0
"""How long the engine may omit an unclaimed job before it is submitted again."""

TICK_SECONDS: Final = 0.25
MAX_POLL_SECONDS: Final = 10.0
MAX_SUBMISSIONS: Final = 16  # in flight at once
EXIT_SECONDS: Final = 5.0  # for a runner to exit by itself after storing its outcome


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


@define
class Backoff:
    """The schedule of one kind of request. The delay doubles with each consecutive failure."""

    max_seconds: float
    delay_seconds: float = 0
    due: float = -NEVER
    in_flight: int = 0

    def is_ready(self, now: float, limit: int = 1) -> bool:
        return now >= self.due and self.in_flight < (1 if self.delay_seconds else limit)

    def succeed(self) -> None:
        self.in_flight -= 1
        self.delay_seconds = 0

    def fail(self, now: float) -> None:
        self.in_flight -= 1
        if now >= self.due:  # concurrent failures count once
            self.delay_seconds = min(self.max_seconds, self.delay_seconds * 2 or TICK_SECONDS)
            self.due = now + self.delay_seconds


class TrackerCore:
    """The state of all tracked jobs. It needs a `Tick` every `TICK_SECONDS` while there are any."""

    def __init__(self, config: TrackerConfig, poll_seconds: float) -> None:
        self._config, self._poll_seconds = config, poll_seconds
        self._max_seconds = max(poll_seconds, min(MAX_POLL_SECONDS, config.confirm_seconds / 8))
        self.jobs: dict[str, TrackedJob] = {}
        self.released: set[str] = set()
        self._queued: dict[str, Job] = {}  # held back by `max_jobs`
        self._admitted: set[str] = set()  # counted against `max_jobs`
        self._to_submit: dict[str, Job] = {}
        self._to_watch: dict[str, None] = {}
        self._to_stop: dict[str, None] = {}
        self._to_remove: dict[str, None] = {}
        self._backoff: dict[type, Backoff] = {
            kind: Backoff(self._max_seconds) for kind in (Submit, Watch, ListOutcomes, Stop, Remove)
        }
        self._watch: Watch | None = None
        self._submit_error = ""
        self._now = self._active_at = self._listed_at = -NEVER
        self._effects: list[Effect] = []

    def handle(self, event: Event, now: float) -> list[Effect]:
        """Apply an event, and return what the driver must do."""
        self._now = now
        match event:
            case Track():
                self._track(event)
            case Cancel(key):
                self._cancel(self._find_or_adopt(key))
            case Release(key):
                self._release(self._find_or_adopt(key))
            case Detach(key):
                if key not in self.released:
                    self._forget(key)
            case Tick():
                self._tick()
            case _:
                self._receive(event)
        self._send_submissions()
        self._send_batches(is_tick=isinstance(event, Tick))
        self._send_watch()
        effects, self._effects = self._effects, []
        return effects

    # The caller's commands

    def _track(self, event: Track) -> None:
        key = event.job.key
        if tracked := self.jobs.get(key):
            tracked.is_adopted |= event.is_adopted
            self._effects.append(Report(key, tracked.verdict or tracked.status))
            return
        tracked = self.jobs[key] = TrackedJob(key, event.job, event.is_adopted)
        if event.may_exist:
            self._admit(key)
            return
        self._queued[key] = event.job
        if self._is_full:
            self._observe(tracked, JobStatus("pending", reason=f"max_jobs ({self._config.max_jobs}) is reached"))

    def _find_or_adopt(self, key: str) -> TrackedJob:
        if key not in self.jobs:
            self.jobs[key] = TrackedJob(key, None, is_adopted=True)
        return self.jobs[key]

    def _cancel(self, tracked: TrackedJob) -> None:
        if tracked.verdict:
            self._effects.append(Report(tracked.key, tracked.verdict))
        tracked.cancelled_at = min(tracked.cancelled_at, self._now)
        self._schedule_stop(tracked)

    def _release(self, tracked: TrackedJob) -> None:
        if tracked.verdict is None:
            self._decide(tracked, Verdict("uncertain", reason="the job was removed"))
        self.released.add(tracked.key)
        self._schedule_stop(tracked)

    def _schedule_stop(self, tracked: TrackedJob) -> None:
        self._dequeue(tracked.key)
        if tracked.next_stop == NEVER and not tracked.is_gone:
            is_exiting = tracked.has_outcome and tracked.status.state in ("pending", "running")
            tracked.next_stop = self._now + (EXIT_SECONDS if is_exiting else 0)
            self._to_watch[tracked.key] = None
            self._active_at = self._now
        self._advance(tracked)

    def _dequeue(self, key: str) -> None:
        self._queued.pop(key, None)
        self._to_submit.pop(key, None)

    def _forget(self, key: str) -> None:
        self._dequeue(key)
        for table in (self.jobs, self._to_watch, self._to_stop, self._to_remove):
            table.pop(key, None)
        self._admitted.discard(key)
        self.released.discard(key)

    # Responses

    def _receive(self, event: Done | Rejected | Watched | Listed | Inspected | Failed) -> None:
        match event:
            case Watched(Watch() as watch) | Failed(Watch() as watch) if watch is not self._watch:
                pass  # abandoned
            case Watched(watch, statuses):
                self._watch = None
                self._backoff[Watch].succeed()
                for tracked in self._among(*watch.keys):
                    if watch.issued_at >= tracked.submitted_at or tracked.key in statuses:
                        self._watched(tracked, statuses.get(tracked.key), watch)
            case Listed(keys):
                self._backoff[ListOutcomes].succeed()
                for tracked in self._among(*keys):
                    tracked.has_outcome = True
                    self._advance(tracked)
            case Inspected(request):
                for tracked in self._among(request.key):
                    self._inspected(tracked, event)
            case Rejected(submit, verdict):
                self._backoff[Submit].succeed()
                for tracked in self._among(submit.job.key):
                    tracked.submitted_at, tracked.rejection = self._now, verdict
                    self._advance(tracked)
            case Done():
                self._done(event.request)
            case Failed():
                self._failed(event.request, event.reason)

    def _among(self, *keys: str) -> list[TrackedJob]:
        return [self.jobs[key] for key in keys if key in self.jobs]

    def _done(self, request: Submit | Stop | Remove) -> None:
        self._backoff[type(request)].succeed()
        match request:
            case Submit(job):
                self._active_at, self._submit_error = self._now, ""
                for tracked in self._among(job.key):
                    tracked.is_accepted, tracked.absent_since = True, NEVER
                    self._submitted(tracked)
            case Stop(keys):
                for tracked in self._among(*keys):
                    tracked.stopped_at = min(tracked.stopped_at, self._now)
                    tracked.next_stop = self._now + self._max_seconds
                    self._to_stop.pop(tracked.key, None)
            case Remove(keys):
                for key in keys:
                    self._forget(key)

    def _submitted(self, tracked: TrackedJob) -> None:
        tracked.submitted_at = self._now
        self._advance(tracked)

    def _failed(self, request: Request, reason: str) -> None:
        if not isinstance(request, Inspect):
            self._backoff[type(request)].fail(self._now)
        match request:
            case Submit(job):  # the next poll shows whether it took effect
                self._submit_error = reason
                for tracked in self._among(job.key):
                    tracked.absent_since = NEVER
                    self._submitted(tracked)
            case Watch(keys):
                self._watch = None
                for tracked in self._among(*keys):
                    tracked.absent_since = NEVER
                    self._observe(tracked, JobStatus("unknown", reason=ENGINE_OUTAGE + reason))
            case Inspect(key):
                for tracked in self._among(key):
                    tracked.store_error, tracked.next_inspection = reason, self._now + self._interval
                    self._decide(tracked, tracked.timeout_verdict(self._config, self._now))

    def _watched(self, tracked: TrackedJob, status: JobStatus | None, watch: Watch) -> None:
        is_stopped = watch.issued_at >= tracked.stopped_at
        if status is None:
            tracked.absent_since = min(tracked.absent_since, self._now)
            tracked.is_gone = is_stopped
            self._observe(tracked, self._absent_status(tracked))
        else:
            tracked.is_accepted, tracked.absent_since = True, NEVER
            self._to_submit.pop(tracked.key, None)
            self._observe(tracked, status)
            tracked.is_gone = tracked.is_runner_dead or (status.state == "finished" and is_stopped)
        if tracked.is_runner_dead:
            self._to_watch.pop(tracked.key, None)
            self._active_at = self._now
        self._advance(tracked)

    def _absent_status(self, tracked: TrackedJob) -> JobStatus:
        if tracked.is_accepted or tracked.is_claimed or tracked.store_error:
            return JobStatus("unknown", reason="the engine does not list the job")
        if self._submit_error:
            reason = f"the engine does not accept the job: {self._submit_error}"
            return JobStatus("pending", reason=reason, error_type=UNSCHEDULABLE)
        return JobStatus("pending", reason="not submitted yet")

    def _inspected(self, tracked: TrackedJob, event: Inspected) -> None:
        tracked.store_error, tracked.is_claimed = "", event.is_claimed
        tracked.next_inspection = self._now + (self._interval if tracked.has_outcome else 0)
        if event.is_claimed:
            self._decide(tracked, event.verdict or tracked.timeout_verdict(self._config, self._now))
        elif tracked.job and tracked.is_missing(self._config, self._now):
            tracked.has_duplicate |= tracked.is_accepted
            self._to_submit[tracked.key] = tracked.job

    def _observe(self, tracked: TrackedJob, status: JobStatus) -> None:
        previous = tracked.status
        tracked.observe(status, self._now)
        if tracked.status != previous and tracked.verdict is None:
            self._effects.append(Report(tracked.key, tracked.status))

    def _decide(self, tracked: TrackedJob, verdict: Verdict | None) -> None:
        if verdict is None or tracked.verdict:
            return
        if verdict.kind == "cancelled" and tracked.cancelled_at == NEVER:  # by an earlier worker
            verdict = evolve(verdict, kind="failed", error_type=JOB_FAILED)
        if verdict.kind == "failed" and verdict.started and is_definite(verdict.error_type):
            # The claim outweighs the engine's "never ran". A restarted kubelet refuses Pods that it was running.
            verdict = evolve(verdict, error_type=PREEMPTED if verdict.error_type == UNSCHEDULABLE else JOB_FAILED)
        tracked.verdict = evolve(verdict, job_id=tracked.status.job_id, exit_code=tracked.status.exit_code)
        tracked.has_outcome = verdict.kind == "outcome"
        self._dequeue(tracked.key)
        self._admitted.discard(tracked.key)
        self._effects.append(Report(tracked.key, tracked.verdict))

    # Requests

    @property
    def _interval(self) -> float:
        """The time between polls, which grows while no job is submitted, stopped or finished."""
        return min(self._max_seconds, max(self._poll_seconds, (self._now - self._active_at) / 4))

    @property
    def _is_full(self) -> bool:
        return len(self._admitted) >= (self._config.max_jobs or NEVER)

    def _admit(self, key: str) -> None:
        self._admitted.add(key)
        self._to_watch[key] = None
        self._active_at = self._now

    def _tick(self) -> None:
        for tracked in self.jobs.values():
            if tracked.key not in self._queued:
                self._advance(tracked)
        is_due = self._now >= self._listed_at + self._interval and self._backoff[ListOutcomes].is_ready(self._now)
        if is_due and any(tracked.verdict is None for tracked in self.jobs.values()):
            self._listed_at = self._now
            self._send(ListOutcomes())

    def _advance(self, tracked: TrackedJob) -> None:
        """Schedule whatever one job needs next."""
        key, now = tracked.key, self._now
        is_submitting = tracked.submitted_at == NEVER or key in self._to_submit
        if tracked.verdict is None and now >= tracked.next_inspection:
            request = tracked.inspection(self._config, now)
            if not (request or is_submitting or tracked.is_claimed) and tracked.is_missing(self._config, now):
                request = Inspect(key, is_staged=True)
            if request:
                tracked.next_inspection = NEVER
                self._effects.append(request)
        if is_submitting:
            return
        if now >= tracked.next_stop and not tracked.is_gone:
            self._to_stop[key] = None
        if key in self.released and tracked.is_gone and tracked.next_inspection != NEVER:
            self._to_watch.pop(key, None)
            self._to_stop.pop(key, None)
            self._to_remove[key] = None

    def _send(self, request: Request) -> None:
        self._backoff[type(request)].in_flight += 1
        self._effects.append(request)

    def _send_submissions(self) -> None:
        while self._queued and not self._is_full:
            key = next(iter(self._queued))
            self._to_submit[key] = self._queued.pop(key)
            self._admit(key)
        while self._to_submit and self._backoff[Submit].is_ready(self._now, MAX_SUBMISSIONS):
            job = self._to_submit.pop(next(iter(self._to_submit)))
            self.jobs[job.key].submitted_at = NEVER
            self._send(Submit(job))

    def _send_batches(self, *, is_tick: bool) -> None:
        if self._to_stop and self._backoff[Stop].is_ready(self._now):
            self._send(Stop(tuple(self._to_stop)))
        is_batch_complete = is_tick or len(self._to_remove) == len(self.jobs)
        if self._to_remove and is_batch_complete and self._backoff[Remove].is_ready(self._now):
            retained = [key for key in self._to_remove if self._config.keeps_claims and self.jobs[key].is_adopted]
            self._send(Remove(tuple(self._to_remove), tuple(retained)))

    def _send_watch(self) -> None:
        backoff, watch = self._backoff[Watch], self._watch
        if self._to_watch and watch and watch.issued_at + watch.wait_seconds > self._now + 2 * self._interval:
            backoff.in_flight -= 1  # new activity cuts a long wait short
        if self._to_watch and backoff.is_ready(self._now):
            self._watch = Watch(tuple(self._to_watch), self._interval, self._now)
            self._send(self._watch)
