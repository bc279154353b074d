"""An executor that runs jobs as detached local processes. It ignores resource requests.

Each job has a directory, OWNER/KEY, and a supervisor process. They communicate through these files:

    lock       locked for as long as the supervisor lives
    started    created by the supervisor before it starts the command
    cancel     created by the executor to stop the command
    exit_code  written by the supervisor once the command has exited
    output     the command's stdout and stderr
"""

import fcntl
import os
import shutil
import sys
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import trio
from attrs import frozen

from graft.executors.interface import JobStatus, Unavailable

SUPERVISOR = Path(__file__).with_name("supervisor.py")
INHERITED = ("PATH", "HOME", "LANG", "TMPDIR")  # other variables may hold the secrets of other steps


@frozen
class Settings:
    """The keys that this type adds to `[executors.NAME]`."""

    directory: str = ""


@asynccontextmanager
async def open_executor(settings, context):
    directory = context.base / settings.directory if settings.directory else context.state_directory
    yield DetachedExecutor(directory, context.stop_grace_seconds)


class DetachedExecutor:
    def __init__(self, directory, grace_seconds):
        self.jobs = directory.absolute() / "processes"
        self.default_store = str(directory.absolute() / "store")
        self.grace_seconds = grace_seconds

    async def submit(self, job):
        directory = self.jobs / job.owner / job.key
        directory.mkdir(parents=True, exist_ok=True)
        with (directory / "lock").open("w") as lock, (directory / "output").open("a") as output:
            if not try_lock(lock) or (directory / "started").exists():
                return
            launcher = await trio.run_process(
                [sys.executable, "-IS", SUPERVISOR, str(self.grace_seconds), *job.command],
                cwd=directory,
                env={name: os.environ[name] for name in INHERITED if name in os.environ} | dict(job.secrets),
                stdout=output,
                stderr=output,
                pass_fds=[lock.fileno()],
                start_new_session=True,
                check=False,
            )
        if launcher.returncode:
            raise Unavailable(f"the supervisor exited with status {launcher.returncode}")

    async def watch(self, owner, keys, wait_seconds):
        await trio.sleep(wait_seconds)
        jobs = self.jobs / owner
        return {key: read_status(jobs / key) for key in keys if (jobs / key / "started").exists()}

    async def cancel(self, owner, keys):
        for key in keys:
            with suppress(FileNotFoundError):
                (self.jobs / owner / key / "cancel").touch()

    async def reattach(self, owner):
        return [directory.name for directory in (self.jobs / owner).glob("*")]

    async def clean_up(self, owner, keys):
        for key in keys:
            shutil.rmtree(self.jobs / owner / key, ignore_errors=True)


def try_lock(file):
    try:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def read_status(directory):
    try:
        with (directory / "lock").open() as lock:
            if not try_lock(lock):
                return JobStatus("running", directory.name)
        exit_code = int((directory / "exit_code").read_text())
        output = (directory / "output").read_text(errors="replace")
    except FileNotFoundError, ValueError:
        # The command may have outlived its supervisor, so this is not "finished".
        return JobStatus("unknown", directory.name, reason="the supervisor is gone")
    return JobStatus("finished", directory.name, reason=output[-1000:].strip(), exit_code=exit_code)
