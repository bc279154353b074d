"""The settings that all executors share, and the project files that define executors."""

# ruff: noqa: RUF009 - `setting` makes attrs fields

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from attrs import frozen

from graft.config.fields import Seconds, above, at_least, between, matches, setting
from graft.config.settings import ADDRESS
from graft.config.sources import Keys

PROJECT_FILES: Final[dict[str, Keys]] = {"graft.toml": ("executors",), "pyproject.toml": ("tool", "graft", "executors")}
DASK_ADDRESS: Final = re.compile(f"dask://{ADDRESS}")
REPOSITORY_MARKS: Final = (".git", ".hg", ".jj")


@frozen(kw_only=True)
class ExecutorSettings:
    """The keys of `[executors.NAME]` that do not depend on its type."""

    type: str = setting(
        "", "`dask`, `kubernetes`, `slurm`, `cheapest` or the name of a plug-in.", shown_default="the executor's name"
    )
    store: str = setting(
        "",
        "Storage that Graft and its jobs share: a directory, `s3://bucket/prefix`, `gs://…` or `az://…`.",
        check=matches(
            r"(s3|gs|az)://[^/@\s]+(/[^@\s]*)?|(?!.*://)[^\0]*", "a directory, or an address such as s3://bucket/prefix"
        ),
    )
    shared_filesystem: bool | None = setting(
        None,
        "Jobs see the flow's directory at the same path, and work in it instead of in a copy.",
        shown_default="detected by the job",
    )
    python: str = setting(
        "", "The interpreter that runs jobs. It must have Graft installed.", check=matches(r"[^\0]*", "a program")
    )
    max_jobs: int = setting(1000, "Maximum number of submitted jobs that have not finished.", check=at_least(1))
    hourly_cost: float = setting(0, "What one job costs per hour while it runs.", check=between(0, 10**9))
    confirm_timeout: Seconds = setting(
        Seconds(600),
        "How long the engine may fail to confirm an outcome or a cancellation before the step becomes uncertain.",
        check=above(0, "s"),
    )
    pending_timeout: Seconds = setting(
        Seconds(300),
        "How long a job may be unschedulable or unable to pull its image before it fails. Queueing does not count.",
        check=at_least(0, "s"),
    )
    pass_environment: tuple[str, ...] = setting(
        (), "Environment variables that jobs inherit, as names or `*` patterns."
    )


def project_files(directory: Path) -> Iterator[tuple[Path, Keys]]:
    """Yield the files that may define executors for flows in `directory`, nearest first, with the table to read.

    The search stops at the root of the repository. Outside a repository, it skips other users' files in parent
    directories, because anyone can create `/tmp/graft.toml`.
    """
    start = Path(os.path.realpath(directory))
    parents = (start, *start.parents)
    root = next((path for path in parents if any(os.path.lexists(path / mark) for mark in REPOSITORY_MARKS)), None)
    for parent in parents:
        for name, keys in PROJECT_FILES.items():
            file = parent / name
            if os.path.isfile(file) and (root or parent == start or file.stat().st_uid in (0, os.getuid())):
                yield file, keys
        if parent == root:
            return
