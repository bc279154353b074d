"""Translation of `squeue` output. Its `--json` ignores filters, and `sacct` needs accounting, so neither is used."""

from __future__ import annotations

import re
from typing import Final

from graft.executors.interface import JobStatus
from graft.plan.error_types import JOB_FAILED, OUT_OF_MEMORY, PREEMPTED, TIME_LIMIT, UNSCHEDULABLE

FORMAT: Final = "Name:|,JobID:|,State:|,exit_code:|,Reason:"

_ROW: Final = re.compile(r"^([a-z0-9-]+)\|(\d+)\|(\w+)\|(\d+)\|(.*)$", re.MULTILINE)
_FINISHED: Final = {
    "COMPLETED": "",
    "BOOT_FAIL": JOB_FAILED,
    "CANCELLED": JOB_FAILED,
    "FAILED": JOB_FAILED,
    "DEADLINE": TIME_LIMIT,
    "TIMEOUT": TIME_LIMIT,
    "OUT_OF_MEMORY": OUT_OF_MEMORY,
    "PREEMPTED": PREEMPTED,
}
_IMPOSSIBLE: Final = re.compile(
    r"Partition(Config|NodeLimit|TimeLimit)|BadConstraints|Invalid(Account|QOS)|(Account|QOS)NotAllowed"
    r"|DependencyNeverSatisfied|MaxMemPerLimit|(Assoc|QOS)(Max\w+Per(Job|Node)|Min)"
)
_PRECEDENCE: Final = ("running", "pending", "unknown", "finished")


def parse_queue(output: str) -> dict[str, list[JobStatus]]:
    """Return the jobs by name. Of those that share a name, the one that decides their common status is first."""
    jobs: dict[str, list[JobStatus]] = {}
    for name, job_id, state, wait_status, reason in _ROW.findall(output):
        jobs.setdefault(name, []).append(_status(job_id, state, int(wait_status), reason.strip()))
    for statuses in jobs.values():
        statuses.sort(key=lambda status: (_PRECEDENCE.index(status.state), not status.error_type))
    return jobs


def _status(job_id: str, state: str, wait_status: int, reason: str) -> JobStatus:
    if state in _FINISHED:
        exit_code = -(wait_status & 0x7F) or wait_status >> 8
        is_known = exit_code or state == "COMPLETED"
        return JobStatus(
            "finished", job_id, f"Slurm reports {state}", _FINISHED[state], exit_code if is_known else None
        )
    if state == "NODE_FAIL":  # the node may only be unreachable
        return JobStatus("unknown", job_id, "Slurm lost contact with the job's node (NODE_FAIL)")
    if state in ("PENDING", "CONFIGURING"):
        error_type = UNSCHEDULABLE if _IMPOSSIBLE.match(reason) else ""
        return JobStatus("pending", job_id, "queued" if reason == "None" else reason, error_type)
    return JobStatus("running", job_id, "" if state == "RUNNING" else state)  # a COMPLETING job may have processes
