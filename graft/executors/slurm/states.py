"""Translation of `squeue` output. Its `--json` ignores filters, and `sacct` needs accounting, so neither is used."""

from __future__ import annotations

import re
from typing import Final

from graft.executors.interface import JobStatus
from graft.plan.error_types import JOB_FAILED, OUT_OF_MEMORY, PREEMPTED, TIME_LIMIT, UNSCHEDULABLE

FORMAT: Final = "Name:|,JobID:|,State:|,exit_code:|,Reason:"

_ROW: Final = re.compile(r"(.*)\|(\d[^|]*)\|([A-Z_]+)\|(\d+:\d+|-?\d+|)\|(.*)")
_SEPARATOR: Final = re.compile(r"\s*\|\s*")
_HEADING: Final = "CLUSTER: "  # older versions print it despite `--noheader`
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


def parse_queue(output: str, owner: str) -> dict[str, list[JobStatus]]:
    """Return the jobs by name. Of those that share a name, the one that decides their common status is first.

    Raises ValueError if a line about a job of `owner` is unreadable, or if all lines are. Others are skipped, because
    the names of the user's own jobs may contain line breaks.
    """
    jobs: dict[str, list[JobStatus]] = {}
    unreadable = []
    for line in map(str.strip, output.splitlines()):
        if row := _ROW.fullmatch(_SEPARATOR.sub("|", line)):
            name, job_id, state, exit_field, reason = row.groups()
            jobs.setdefault(name, []).append(_status(job_id, state, _exit_code(exit_field), reason))
        elif line and not line.startswith(_HEADING):
            unreadable.append(line)
    for line in unreadable:
        if not jobs or f"{owner}-" in line:
            raise ValueError(f"expected NAME|ID|STATE|EXIT_CODE|REASON, got {line!r}")
    for statuses in jobs.values():
        statuses.sort(key=lambda status: (_PRECEDENCE.index(status.state), not status.error_type))
    return jobs


def _exit_code(field: str) -> int:
    """Decode a wait status (up to Slurm 22.05) or `STATUS:SIGNAL`. An unset one is empty or negative, and gives 0."""
    if ":" in field:
        status, signal = map(int, field.split(":"))
        return -signal or status
    wait_status = max(0, int(field or 0))
    return -(wait_status & 0x7F) or wait_status >> 8


def _status(job_id: str, state: str, exit_code: int, reason: str) -> JobStatus:
    if state in _FINISHED:
        is_known = exit_code or state == "COMPLETED"
        return JobStatus(
            "finished", job_id, f"Slurm reports {state}", _FINISHED[state], exit_code if is_known else None
        )
    if state == "NODE_FAIL":  # the node may only be unreachable
        return JobStatus("unknown", job_id, "Slurm lost contact with the job's node (NODE_FAIL)", PREEMPTED)
    if state in ("PENDING", "CONFIGURING"):
        error_type = UNSCHEDULABLE if _IMPOSSIBLE.match(reason) else ""
        return JobStatus("pending", job_id, "queued" if reason == "None" else reason, error_type)
    return JobStatus("running", job_id, "" if state == "RUNNING" else state)  # a COMPLETING job may have processes
