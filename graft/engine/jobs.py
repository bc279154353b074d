"""Attempts that run as jobs on an external executor.

A job outlives the member that tracks it, so its attempt is never lost. It is handed over: the step gets another member
and token, and keeps its job key, attempt number and pool units. Until a member can take it, the attempt is detached:
the step still names an incarnation that is not live.

If the executor cannot confirm how a job ended, the step becomes uncertain but keeps its attempt. So its scope, check
and undo all wait, and a late outcome still counts. Settling it as lost was rejected because it discards that outcome.

A `JobRecord` outlasts its attempt until a member has removed the job. Orphans are thus known by key, and never guessed
from a listing that could include the jobs of a copy of this store.
"""

from __future__ import annotations

from typing import Final

from graft.engine.commands import ForgetJobs, JobReport
from graft.engine.effects import CancelAttempt, StartAttempt
from graft.engine.graph import JOB, Requirements
from graft.engine.records import MOCK_EXECUTOR, JobRecord, Step, digest
from graft.engine.replay_rules import PREEMPTION_RULES
from graft.engine.retries import find_catch
from graft.engine.state import State
from graft.plan import ErrorRecord
from graft.plan.error_types import JOB_FAILED, PREEMPTED, matches
from graft.statuses import INTERRUPTED, POD_DELETED, UNCERTAIN_PREFIX

DETACHED: Final = "detached"  # an outcome: the member cannot track the job, which may still run
UNCONFIRMED: Final = "executor.unconfirmed"  # the error of an uncertain step; it never reaches `retry` or `catch`
MAX_DETACHMENTS: Final = 10  # before the step becomes uncertain


def start(s: State, step: Step, executor: str) -> None:
    """Give a new attempt its job key.

    The incarnation is random, which separates stores and their copies. A restored backup can still place steps on the
    original's incarnations until they are declared down, so the time is included too.
    """
    if MOCK_EXECUTOR in s.members[step.member].executors:
        return
    identity = (step.run, step.scope, step.ordinal, step.token, step.position, s.meta.wall)
    step.job = f"{owner_of(step.incarnation)}-{digest(repr(identity).encode()):016x}"
    base = s.run_of(step).base
    s.add(JobRecord(step.job, executor, base, step.run, step.scope, step.ordinal, step.member, step.token))


def owner_of(incarnation: int) -> str:
    """Return the `JobRecord.owner` of the attempts that start on an incarnation."""
    return f"g{incarnation:016x}"


def end(s: State, step: Step) -> None:
    """Leave the job of a settled attempt to be removed."""
    job = s.jobs[step.job]
    s.edit(job)
    if was_unconfirmed(step):
        step.error = None
    job.settled_at, step.job, step.job_status = s.meta.wall, "", ""


def step_of(s: State, job: JobRecord) -> Step | None:
    """Return the step whose attempt is `job`, or None if the job is only left to be removed."""
    step = s.steps.get((job.run, job.scope, job.ordinal))
    return step if step is not None and step.job == job.name else None


def is_preemption(s: State, error: ErrorRecord) -> bool:
    """Return whether a job was taken off its machine. Flows rely on a deleted Pod having the type of a failed job."""
    return s.meta.rules >= PREEMPTION_RULES and (
        error.type == PREEMPTED or (error.type == JOB_FAILED and POD_DELETED in error.title)
    )


def is_unhandled_preemption(s: State, step: Step, error: ErrorRecord) -> bool:
    """Return whether a job was preempted, and neither the step's `retry` nor a `catch` on the error's way matches."""
    if not is_preemption(s, error):
        return False
    retry = s.node_of(step).retry
    if retry is not None and any(matches(pattern, error.type) for pattern in (*retry.on, *retry.never)):
        return False
    current: Step | None = step
    while current is not None:
        node, scope = s.node_of(current), s.scope_of(current)
        if find_catch(node.catch, error) is not None:
            return False
        is_contained = node.on_failure == "continue" or s.graph_of(scope).role != "body"
        current = None if is_contained else s.parent_of(scope)
    return True


# Handover


def runs_with_jobs(s: State) -> list[int]:
    return sorted({job.run for job in s.jobs.values() if step_of(s, job) is not None})


def hand_over_run(s: State, run: int) -> None:
    """Move a run's jobs off members that are down or draining. Those of an interrupted run wait for its resumption."""
    if run in s.runs and s.runs[run].paused != INTERRUPTED:
        for step in s.steps_of_run(run):
            if step.job:
                hand_over(s, step)


def resume(s: State, step: Step) -> None:
    """Reattach to the job of a resumed run. An unconfirmed one gets another `confirm_timeout`."""
    if hand_over(s, step):
        clear_doubt(s, step)


def hand_over(s: State, step: Step, avoid: str = "") -> bool:
    """Give an attempt to another member if its own cannot keep it. Return whether it moved."""
    job, line, key = s.jobs[step.job], s.line_of(step).requirements, (step.run, step.scope, step.ordinal)
    required = Requirements(JOB + job.executor, line.labels)  # an upgrade may have changed the node's executor
    eligible = s.placement.choice(required, s.members, s.meta.config).members
    if not eligible or (s.is_attached(step) and step.member in eligible):
        return False
    _release_member(s, step)
    del s.attempts[step.member][key]
    s.edit(job)
    step.member = step.ran_on = job.member = min(eligible, key=lambda id: (id == avoid, s.ledger.used(id, line.kind)))
    step.incarnation = s.members[step.member].incarnation
    step.token += 1
    s.ledger.take(step.member, line.kind, line.needs)
    s.attempts[step.member][key] = None
    s.effects.append(StartAttempt(key, step.token, step.attempt, step.member, step.incarnation))
    return True


def _release_member(s: State, step: Step) -> None:
    if s.is_attached(step):
        kind, _, needs, _ = s.line_of(step).requirements
        s.ledger.release(step.member, kind, needs)
    s.edit(step)
    step.incarnation = 0


def detach(s: State, step: Step, error: ErrorRecord | None) -> None:
    """Take an attempt from a member that cannot track its job, and try another."""
    _release_member(s, step)
    step.token += 1
    if s.run_of(step).paused:
        return
    step.lost += 1
    if step.lost > MAX_DETACHMENTS:
        _doubt(s, step, f"cannot reattach to its job: {'the member failed' if error is None else error.title}")
    else:
        hand_over(s, step, avoid=step.member)


def request_stop(s: State, step: Step, reason: str, ending: str) -> None:
    """Request the cancellation of a step's job. `Step.ending` tells every later member to do so too."""
    if step.status == "running":
        s.move(step, "stop", reason)
    s.edit(step)
    step.ending = step.ending or ending
    hand_over(s, step)
    s.effects.append(
        CancelAttempt((step.run, step.scope, step.ordinal), step.token, step.member, step.incarnation, reason)
    )


# Reports


def report(s: State, reports: list[JobReport]) -> None:
    """Record the status of jobs, unless they were handed over since."""
    for key, token, status, is_staged, is_local, doubt in reports:
        job = s.jobs[key]
        step = step_of(s, job)
        if step is None or step.token != token:
            continue
        s.edit(job)
        job.is_staged, job.is_local = job.is_staged or is_staged, is_local
        s.edit(step)
        step.job_status = status or step.job_status
        if doubt:
            _doubt(s, step, doubt)


def _doubt(s: State, step: Step, title: str) -> None:
    if step.status == "uncertain":
        return
    s.move(step, "doubt", f"{UNCERTAIN_PREFIX}{title}"[:200])
    step.error = ErrorRecord(UNCONFIRMED, title)
    s.call_hook("waiting", s.run_of(step), step)


def clear_doubt(s: State, step: Step) -> None:
    """Return an uncertain step with a job to the status of its attempt."""
    if step.status == "uncertain":
        s.move(step, "stop" if step.ending else "reattach", "reattached to its job")


def was_unconfirmed(step: Step) -> bool:
    """Return whether a step's current job has been in doubt. A user may still resolve it after resuming the run."""
    return bool(step.job) and step.error is not None and step.error.type == UNCONFIRMED


def forget(s: State, command: ForgetJobs) -> None:
    for key in command.jobs:
        if (job := s.jobs.get(key)) is not None and step_of(s, job) is None:
            s.delete(job)
