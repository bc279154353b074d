"""The contract between Graft and an engine that runs jobs, such as Dask, Kubernetes or Slurm.

An executor only starts a command, reports on it and stops it. The command is Graft's job runner, which exchanges the
step's code, inputs, logs and outcome through a `JobStore`. The runner claims its job there before it runs the step, so
a job that is submitted or started twice still runs once.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Literal, Protocol

from attrs import field, frozen


class Unavailable(Exception):
    """The engine or job store is unreachable or busy. The request may or may not have taken effect."""


class JobRejected(Exception):
    """The engine refused a job for good, and did not create it."""


@contextmanager
def parsing(subject: str) -> Iterator[None]:
    """Raise Unavailable if the block meets data of an unexpected shape. Such a response proves nothing about a job."""
    try:
        yield
    except (LookupError, TypeError, ValueError, AttributeError) as error:
        detail = f"{error} is missing" if isinstance(error, KeyError) else str(error)
        raise Unavailable(f"cannot parse {subject}: {detail[:300]}") from error


@frozen
class Job:
    """One attempt of a step.

    Attributes:
        key: The durable identity: a DNS label of at most 52 characters that starts with `owner`.
        owner: The Graft cluster or data directory that submits it, as a DNS label.
        label: The run and step, for display. It is arbitrary user text.
        command: The program and its arguments.
        secrets: Environment variables for the command, which must not appear in a job spec or command line.
        resources: Requests by name: `cpu` in thousandths, `memory` in bytes, and counts such as `gpu`.
        options: The node's engine-specific options, such as `image`. An executor ignores those of other engines.
    """

    key: str
    owner: str
    label: str
    command: tuple[str, ...]
    secrets: Mapping[str, str] = field(factory=dict, repr=False)
    resources: Mapping[str, int] = field(factory=dict)
    options: Mapping[str, Any] = field(factory=dict)


@frozen
class JobStatus:
    """The engine's view of a job.

    Attributes:
        state: `finished` confirms that the command does not run and never will. `unknown` proves nothing.
        job_id: The engine's name for the job.
        reason: The explanation of why it is pending or how it finished.
        error_type: The cause of a failure, or of a pending job's inability to start, such as `executor.image_pull`.
            An unknown job has `executor.preempted` if the engine has given up on its machine.
        exit_code: The command's exit status if it is known; negative for a signal.
    """

    state: Literal["pending", "running", "finished", "unknown"]
    job_id: str = ""
    reason: str = ""
    error_type: str = ""
    exit_code: int | None = None


class Executor(Protocol):
    """A connection to an engine. Every method is idempotent, runs under Trio and may raise `Unavailable`."""

    async def submit(self, job: Job) -> None:
        """Create a job unless one has its key. The job outlives this process. Raises JobRejected."""

    async def watch(self, owner: str, keys: Collection[str], wait_seconds: float) -> Mapping[str, JobStatus]:
        """Return the status of those of `keys` that the engine knows, using a fixed number of requests.

        Wait for `wait_seconds` first, or less if the engine reports a change.
        """

    async def cancel(self, owner: str, keys: Collection[str]) -> None:
        """Start stopping jobs and their process groups. `watch` confirms it by reporting them as finished."""

    async def reattach(self, owner: str) -> Collection[str]:
        """Return the keys of all jobs of `owner` that need `clean_up`, whichever process submitted them."""

    async def clean_up(self, owner: str, keys: Collection[str]) -> None:
        """Remove what the engine holds for finished jobs."""


class JobStore(Protocol):
    """Storage that Graft and its jobs share. Names are relative paths. Methods block and may raise `Unavailable`."""

    @property
    def url(self) -> str:
        """The address at which a job opens this store. It holds no credentials."""

    def put(self, name: str, content: bytes | Path) -> None:
        """Store bytes or a file atomically."""

    def claim(self, name: str, content: bytes) -> bytes:
        """Atomically store `content` unless `name` exists, and return what `name` holds afterwards."""

    def get(self, name: str) -> bytes | None:
        """Return a small object, or None if it is missing."""

    def download(self, name: str, target: Path) -> None:
        """Copy an object to a file. Raises FileNotFoundError."""

    def names(self, prefix: str) -> list[str]:
        """Return the names of all objects below a directory."""

    def remove(self, names: Collection[str]) -> None:
        """Remove the objects that exist."""
