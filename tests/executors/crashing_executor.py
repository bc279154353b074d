"""A plug-in that wraps the type in $WRAPPED_EXECUTOR, and kills Graft around a submission or before a clean-up.

A file named `crash-before`, `crash-after` or `crash-clean-up` in $CRASH_DIRECTORY triggers one crash.
"""

import os
import signal
from contextlib import asynccontextmanager, suppress
from pathlib import Path

from graft.executors.registry import load_type

wrapped = load_type(os.environ["WRAPPED_EXECUTOR"])


def __getattr__(name):
    return getattr(wrapped, name)


@asynccontextmanager
async def open_executor(settings, context):
    async with wrapped.open_executor(settings, context) as executor:
        yield CrashingExecutor(executor)


class CrashingExecutor:
    def __init__(self, executor):
        self._executor = executor

    def __getattr__(self, name):
        return getattr(self._executor, name)

    async def submit(self, job):
        crash_if_requested("before")
        await self._executor.submit(job)
        crash_if_requested("after")

    async def clean_up(self, owner, keys):
        crash_if_requested("clean-up")
        await self._executor.clean_up(owner, keys)


def crash_if_requested(when):
    with suppress(FileNotFoundError):
        Path(os.environ["CRASH_DIRECTORY"], f"crash-{when}").unlink()
        os.kill(os.getpid(), signal.SIGKILL)
