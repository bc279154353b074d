"""The names in a job store that the tracker and the job runner share.

Everything that belongs to a job is below `OWNER/KEY`, except its outcome: all outcomes share one directory, so that a
single listing polls any number of jobs.
"""

from __future__ import annotations

from typing import Final

DUPLICATE_EXIT_CODE: Final = 75
"""The exit status of a runner that lost the claim. It proves nothing about the runner that won."""


def job_directory(owner: str, key: str) -> str:
    """Return the directory that is removed when the job is cleaned up."""
    return f"{owner}/{key}"


def request_name(owner: str, key: str) -> str:
    """Return the name that is written last and removed first. A runner reads it after winning the claim."""
    return f"{job_directory(owner, key)}/request"


def claim_name(owner: str, key: str) -> str:
    """Return the name that a runner claims to run the step, and that Graft claims to prevent that."""
    return f"{job_directory(owner, key)}/claim"


def route_name(owner: str, key: str, rejections: int) -> str:
    """Return the name that holds a `cheapest` executor's choice after this many rejections."""
    return f"{job_directory(owner, key)}/route-{rejections}"


def outcomes_directory(owner: str) -> str:
    """Return the directory that has one object per finished job."""
    return f"{owner}/outcomes"


def outcome_name(owner: str, key: str) -> str:
    """Return the name that a runner writes last, once the step's processes have exited."""
    return f"{outcomes_directory(owner)}/{key}"
