"""The subprocesses that run a worker's jobs.

Starting Python costs more than a short step, so job runners are reused, though never for another owner. The process
supervisor kills them if the worker dies.
"""

from __future__ import annotations

import json
import os
import socket
import sys
import tempfile
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress
from typing import IO, Final

import trio
from attrs import define

from graft.executors.dask.messages import WORKER_PYTHON, JobSpec
from graft.executors.jobs.command import reusable_command
from graft.worker.processes.supervisor_client import SupervisedProcess, SupervisorClient

IDLE_SECONDS: Final = 30.0
EXIT_SECONDS: Final = 2.0
MAX_REASON_CHARACTERS: Final = 500


@define(eq=False)
class Runner:
    """A process. It is reusable if it has a `stream`, which is its standard input and output."""

    identity: tuple[str, ...]
    process: SupervisedProcess
    stream: trio.SocketStream | None
    errors: IO[bytes]
    files: ExitStack
    idle_since: float = 0.0

    async def run(self, spec: JobSpec) -> int:
        """Run a job and return its exit code."""
        if self.stream is not None and (reusable := reusable_command(spec.command)):
            request = json.dumps({"arguments": reusable[1], "variables": spec.secrets})
            with suppress(trio.BrokenResourceError):
                await self.stream.send_all(f"{request}\n".encode())
                received = b""
                async for chunk in self.stream:
                    *lines, received = (received + chunk).split(b"\n")
                    for line in lines:
                        with suppress(ValueError):  # the interpreter printed something while it started
                            return int(line)
        return await self.process.wait()

    def last_error(self, secrets: Mapping[str, str]) -> str:
        """Return the last line of standard error, without secrets."""
        self.errors.seek(max(0, self.errors.seek(0, os.SEEK_END) - (1 << 20)))
        text = self.errors.read().decode(errors="replace")
        for secret in sorted(filter(None, secrets.values()), key=len, reverse=True):
            text = text.replace(secret, "***")
        return text.strip().rpartition("\n")[2][:MAX_REASON_CHARACTERS]

    async def close(self) -> None:
        """Let the process remove its files and exit, then kill what is left."""
        self.files.close()
        with trio.move_on_after(EXIT_SECONDS):
            await self.process.finished.wait()
        await self.process.close()


class RunnerPool:
    """The idle runners of one worker. Processes start in `directory`, with the additional `variables`."""

    def __init__(self, supervisor: SupervisorClient, directory: str, variables: Mapping[str, str]) -> None:
        self._supervisor = supervisor
        self._directory = directory
        self._variables = variables
        self._idle: list[Runner] = []  # the longest idle first

    async def acquire(self, spec: JobSpec) -> Runner:
        """Return a process for a job. Raises SpawnFailed, SupervisorLost or OSError."""
        if (reusable := reusable_command(spec.command)) is None:
            return await self._spawn(spec, spec.command, is_reusable=False)
        for runner in reversed(self._idle):
            if runner.identity == (spec.owner, *reusable[0]) and not runner.process.finished.is_set():
                self._idle.remove(runner)
                return runner
        return await self._spawn(spec, reusable[0], is_reusable=True)

    async def release(self, runner: Runner, is_healthy: bool) -> None:
        """Keep a runner for another job, or end it."""
        if is_healthy and runner.stream is not None:
            runner.idle_since = trio.current_time()
            runner.errors.truncate(0)
            self._idle.append(runner)
        else:
            await runner.close()

    async def trim(self, max_idle: int) -> None:
        """End surplus runners, and those that have been idle for too long."""
        idle = self._idle
        while idle and (len(idle) > max_idle or trio.current_time() - idle[0].idle_since > IDLE_SECONDS):
            await idle.pop(0).close()

    async def _spawn(self, spec: JobSpec, argv: Sequence[str], *, is_reusable: bool) -> Runner:
        with ExitStack() as files, ExitStack() as inherited:
            errors = files.enter_context(tempfile.TemporaryFile("a+b", buffering=0))
            if is_reusable:
                ours, theirs = socket.socketpair()
                descriptor = inherited.enter_context(theirs).fileno()
                stream = trio.SocketStream(files.enter_context(trio.socket.from_stdlib_socket(ours)))
            else:
                descriptor, stream = os.open(os.devnull, os.O_RDWR), None
                inherited.callback(os.close, descriptor)
            process = await self._supervisor.spawn(
                [sys.executable if argv[0] == WORKER_PYTHON else argv[0], *argv[1:]],
                dict(os.environb) if spec.environment is None else spec.environment,
                self._directory,
                (descriptor, descriptor, errors.fileno()),
                added={**({} if is_reusable else spec.secrets), **self._variables},
            )
            return Runner((spec.owner, *argv), process, stream, errors, files.pop_all())
