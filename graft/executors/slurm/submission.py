"""The `sbatch` options, batch script and private directory of a job.

Slurm stores a job's script and environment, so secrets travel in a file that the script deletes. Slurm also forgets
finished jobs after a few minutes, so the script records its exit status. Job names are not unique, so the script exits
at once if another job with its key has started.
"""

from __future__ import annotations

import math
import os
import shlex
import tempfile
from pathlib import Path
from typing import Final

from graft.executors.interface import Job, JobRejected
from graft.executors.slurm.settings import Settings
from graft.plan.quantities import CPU, MEMORY, ONE_CPU
from graft.utilities.safe_text import one_line

TAIL_BYTES: Final = 1000

_SCRIPT: Final = """\
#!/bin/bash{login}
graft_job={directory}
cd "$graft_job" || exit {no_directory}
mkdir started || exit 0
exec > output 2>&1
trap 'echo $? > "$graft_job/exit"' EXIT
set -e
{setup}
set +x
. "$graft_job/secrets"
rm "$graft_job/secrets"
set +e -m
trap : TERM
{command} &
while kill -0 $! 2> /dev/null; do wait $!; done
wait $!
graft_status=$?
kill -KILL -- -$! 2> /dev/null
exit $graft_status
"""
NO_DIRECTORY: Final = 72  # EX_OSFILE of sysexits.h


def batch_script(job: Job, settings: Settings, directory: Path) -> bytes:
    script = _SCRIPT.format(
        login=" -l" if settings.setup else "",
        directory=shlex.quote(str(directory)),
        no_directory=NO_DIRECTORY,
        setup="\n".join(settings.setup),
        command=shlex.join(job.command).replace("\r\n", "\r''\n"),  # sbatch rejects DOS line breaks
    )
    return os.fsencode(script)


def sbatch_options(job: Job, settings: Settings) -> list[str]:
    """Return the options for `sbatch`. Later ones win, so settings cannot override those that Graft relies on."""
    others = {name: count for name, count in job.resources.items() if name not in (CPU, MEMORY) and count}
    values = {
        "partition": job.options.get("partition", settings.partition),
        "account": job.options.get("account", settings.account),
        "time": math.ceil(job.options.get("time", settings.time) / 60),
        "cpus-per-task": math.ceil(job.resources.get(CPU, 0) / ONE_CPU),
        "mem": f"{math.ceil(job.resources[MEMORY] / 2**20)}M" if job.resources.get(MEMORY) else "",
        "gres": ",".join(f"{name}:{count}" for name, count in others.items()),
        "comment": one_line(job.label)[:200],
        "job-name": job.key,
    }
    fixed = ["--parsable", "--no-requeue", "--export=ALL", "--chdir=/", "--output=/dev/null"]
    return [*settings.sbatch_options, *(f"--{name}={value}" for name, value in values.items() if value), *fixed]


def write_secrets(job: Job, directory: Path) -> None:
    """Write the job's secrets to a file that only this user can read. Raises OSError or JobRejected."""
    for name in job.secrets:
        if not (name.isascii() and name.isidentifier()):
            raise JobRejected(f"{name!r} is not a valid name for a shell variable")
    with tempfile.NamedTemporaryFile(dir=directory, delete=False) as file:
        file.writelines(os.fsencode(f"export {name}={shlex.quote(value)}\n") for name, value in job.secrets.items())
    os.replace(file.name, directory / "secrets")


def has_started(directory: Path) -> bool:
    return (directory / "started").exists()


def recorded_exit(directory: Path) -> int | None:
    """Return the exit status that the script recorded, if any."""
    try:
        return int((directory / "exit").read_bytes())
    except OSError, ValueError:
        return None


def output_tail(directory: Path) -> str:
    """Return the end of the script's own output, which explains a failed set-up command or a missing interpreter."""
    try:
        with open(directory / "output", "rb") as file:
            file.seek(max(0, os.fstat(file.fileno()).st_size - TAIL_BYTES))
            return file.read(TAIL_BYTES).decode(errors="replace").strip()
    except OSError:
        return ""
