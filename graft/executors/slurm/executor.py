"""Submission, polling and cancellation through Slurm's commands.

A job's name is its key. Its directory exists from before submission until clean-up.
"""

from __future__ import annotations

import logging
import math
import os
import re
import shutil
from collections.abc import AsyncIterator, Callable, Collection, Mapping
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Final

import trio
from attrs import evolve

from graft.errors import InvalidConfig
from graft.executors.context import ExecutorContext
from graft.executors.interface import Job, JobRejected, JobStatus, Unavailable, parsing
from graft.executors.slurm import submission
from graft.executors.slurm.settings import ONE_CLUSTER, Settings, cluster_in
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


MAX_SUBMISSIONS: Final = 4  # concurrent `sbatch` commands
VARIABLES: Final = ("HOME", "LANG", "LD_LIBRARY_PATH", "LOGNAME", "PATH", "SLURM_CONF", "SLURM_CONF_SERVER", "USER")
"""The variables that commands and jobs inherit. Others could leak, or hide jobs as SQUEUE_PARTITION does."""

_UNCONFIGURED: Final = "Could not establish a configuration source"
_TRANSIENT: Final = re.compile(
    r"timed out|unable to contact|temporar|try again|connection|zero bytes|message (send|receive)|standby"
    r"|Submit\w*Limit",
    re.IGNORECASE,
)
_JOB_ID: Final = re.compile(r"^(Submitted batch job )?\d+\b", re.MULTILINE)  # a site's wrapper may drop `--parsable`

log = logging.getLogger("graft.executors")


def parse_queue(output: str, owner: str) -> dict[str, list[JobStatus]]:
    """Return the jobs by name. Of those that share a name, the one that decides their common status is first.

    Raises ValueError if a line about a job of `owner` is unreadable, or if all lines are. Others are skipped, because
    the names of the user's own jobs may contain line breaks.

    The `--json` option of `squeue` ignores filters, and `sacct` needs accounting, so neither is used.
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


class _Refused(Unavailable):
    """A command reported an error that is not known to be transient."""


def check(settings: Settings, context: ExecutorContext) -> None:
    if shutil.which("sbatch", path=context.environ.get("PATH")) is None:
        raise InvalidConfig(f"the executor `{context.name}` needs `sbatch`", hint="run Graft on a Slurm login node")


@asynccontextmanager
async def open_executor(settings: Settings, context: ExecutorContext) -> AsyncIterator[SlurmExecutor]:
    check(settings, context)
    yield SlurmExecutor(settings, context)


class SlurmExecutor:
    def __init__(self, settings: Settings, context: ExecutorContext) -> None:
        self._settings = settings
        self._root = (context.base / os.path.expanduser(settings.directory)).absolute()
        self.default_store = str(self._root / "store")
        self._variables = {name: context.environ[name] for name in VARIABLES if name in context.environ}
        self._cluster_options = _cluster_options(settings, context)
        self._submissions = trio.Semaphore(MAX_SUBMISSIONS)
        self._polled_at = -math.inf

    async def submit(self, job: Job) -> None:
        directory = self._root / job.owner / job.key
        async with self._submissions:
            is_new = await self._on_disk(_create, directory)
            if not is_new and (
                job.key in await self._queue(job.owner) or await self._on_disk(submission.has_started, directory)
            ):
                return
            await self._on_disk(submission.write_secrets, job, directory)
            script = submission.batch_script(job, self._settings, directory)
            try:
                output = await self._run("sbatch", *submission.sbatch_options(job, self._settings), stdin=script)
                if not _JOB_ID.search(output):
                    raise Unavailable(f"cannot parse the output of sbatch: {output[:300]!r} has no job id")
                return
            except _Refused as error:
                reason = str(error)
            if _UNCONFIGURED in reason or job.key not in await self._queue(job.owner):
                await self.clean_up(job.owner, [job.key])
                raise JobRejected(reason)

    async def watch(self, owner: str, keys: Collection[str], wait_seconds: float) -> Mapping[str, JobStatus]:
        await trio.sleep_until(max(trio.current_time() + wait_seconds, self._polled_at + self._settings.poll_interval))
        self._polled_at = trio.current_time()
        queue = await self._queue(owner)
        listed = {key: queue[key][0] if key in queue else None for key in keys}
        return await self._on_disk(
            lambda: {key: status for key in listed if (status := _complete(listed[key], self._root / owner / key))}
        )

    async def cancel(self, owner: str, keys: Collection[str]) -> None:
        queue = await self._queue(owner)
        if ids := [job.job_id for key in keys for job in queue.get(key, ()) if job.state != "finished"]:
            await self._run("scancel", "--quiet", *ids)

    async def reattach(self, owner: str) -> Collection[str]:
        queue = await self._queue(owner)
        active = {key for key, jobs in queue.items() if key.startswith(f"{owner}-") and jobs[0].state != "finished"}
        return active | await self._on_disk(lambda: {path.name for path in (self._root / owner).glob("*")})

    async def clean_up(self, owner: str, keys: Collection[str]) -> None:
        await self._on_disk(_remove, [self._root / owner / key for key in keys])

    async def _queue(self, owner: str) -> dict[str, list[JobStatus]]:
        """Return this user's jobs in every state and partition, including hidden ones."""
        options = ("--noheader", "--all", "--states=all", f"--user={os.getuid()}", f"--Format={FORMAT}")
        output = await self._run("squeue", *options)
        with parsing("the output of squeue"):
            return parse_queue(output, owner)

    async def _run(self, program: str, *arguments: str, stdin: bytes = b"") -> str:
        try:
            with trio.fail_after(self._settings.command_timeout):
                result = await trio.run_process(
                    (program, *self._cluster_options, *arguments),
                    stdin=stdin,
                    capture_stdout=True,
                    capture_stderr=True,
                    check=False,
                    env=self._variables,
                    start_new_session=True,  # Ctrl-C must not reach it
                )
        except trio.TooSlowError:
            raise Unavailable(f"{program} did not respond within {self._settings.command_timeout:g} s") from None
        except OSError as error:
            raise Unavailable(f"cannot run {program}: {error.strerror}") from None
        if result.returncode:
            message = "; ".join(result.stderr.decode(errors="replace").splitlines()) or f"{program} failed"
            is_transient = result.returncode < 0 or (_TRANSIENT.search(message) and _UNCONFIGURED not in message)
            raise (Unavailable if is_transient else _Refused)(message)
        return result.stdout.decode(errors="replace")

    async def _on_disk[T](self, function: Callable[..., T], *arguments: object) -> T:
        try:
            return await trio.to_thread.run_sync(function, *arguments, abandon_on_cancel=True)
        except OSError as error:
            raise Unavailable(f"cannot use {self._root}: {error.strerror}") from None


def _cluster_options(settings: Settings, context: ExecutorContext) -> list[str]:
    cluster = cluster_in(settings.sbatch_options) or settings.cluster or context.environ.get("SLURM_CLUSTERS", "")
    if ONE_CLUSTER(cluster):
        message = "the executor `%s` uses the local cluster, because SLURM_CLUSTERS=%s names several; set `cluster`"
        log.warning(message, context.name, cluster)
        return []
    return [f"--clusters={cluster}"] if cluster else []


def _create(directory: Path) -> bool:
    """Create a private directory, and return whether it is new."""
    try:
        directory.mkdir(0o700, parents=True)
    except FileExistsError:
        return False
    return True


def _remove(directories: Collection[Path]) -> None:
    for directory in directories:
        with suppress(FileNotFoundError):
            shutil.rmtree(directory)


def _complete(status: JobStatus | None, directory: Path) -> JobStatus | None:
    """Combine Slurm's view of a job with what its script recorded."""
    if status is None or status.state == "unknown":
        if (exit_code := submission.recorded_exit(directory)) is None:
            return status
        cause = status or JobStatus("unknown", reason=f"exit status {exit_code}", error_type=JOB_FAILED)
        status = evolve(cause, state="finished", error_type=cause.error_type if exit_code else "", exit_code=exit_code)
    if status.state != "finished":
        return status
    if not directory.exists():  # it was cleaned up
        return None
    if status.exit_code == submission.NO_DIRECTORY and not submission.has_started(directory):
        return evolve(status, reason=f"the node cannot access {directory}; set `directory` to a shared one")
    if status.error_type and (output := submission.output_tail(directory)):
        return evolve(status, reason=f"{status.reason}: {output}")
    return status
