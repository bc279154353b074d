"""The entry point of a job runner. `graft.executors.jobs.command` describes its two modes."""

from __future__ import annotations

import json
import os
import signal
import sys
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import contextmanager, suppress

import trio

from graft.executors.jobs.runner import Runner
from graft.executors.jobs.secrets import VARIABLE
from graft.worker.processes.supervisor_client import open_supervisor


def main() -> None:
    code = trio.run(_run, sys.argv[1:])
    os._exit(code)  # do not wait for abandoned threads


async def _run(arguments: list[str]) -> int:
    variables = {VARIABLE: os.environ.pop(VARIABLE)} if VARIABLE in os.environ else {}
    with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT, signal.SIGHUP) as signals:
        async with open_supervisor() as supervisor, trio.open_nursery() as nursery:
            runner = Runner(supervisor, nursery, is_reusable=not arguments)
            jobs = None if arguments else trio.lowlevel.FdStream(_take_descriptor(0))
            nursery.start_soon(_watch_signals, signals, runner, jobs)
            try:
                if jobs is None:
                    url, owner, key = arguments
                    code = await runner.run(url, owner, key, variables)
                else:
                    await _serve(runner, jobs, _take_descriptor(1))
                    code = runner.signal and 128 + runner.signal
            finally:
                with trio.CancelScope(shield=True):
                    await runner.close()
            nursery.cancel_scope.cancel()
    return code


async def _watch_signals(signals: AsyncIterator[int], runner: Runner, jobs: trio.lowlevel.FdStream | None) -> None:
    async for number in signals:
        runner.terminate(number)
        if jobs is not None:
            jobs.close()


async def _serve(runner: Runner, jobs: trio.lowlevel.FdStream, responses: int) -> None:
    rest = b""
    with suppress(trio.ClosedResourceError, trio.BrokenResourceError, BrokenPipeError):
        async for data in jobs:
            *lines, rest = (rest + data).split(b"\n")
            for job in map(json.loads, lines):
                url, owner, key = job["arguments"]
                with _environment(job["variables"]):
                    code = await runner.run(url, owner, key, job["variables"])
                os.write(responses, b"%d\n" % code)


def _take_descriptor(standard: int) -> int:
    """Move a pipe off a standard descriptor, so that subprocesses cannot disturb it."""
    private = os.dup(standard)
    with open(os.devnull, "r+b") as null:
        os.dup2(null.fileno(), standard)
    return private


@contextmanager
def _environment(variables: Mapping[str, str]) -> Iterator[None]:
    """Set a job's variables temporarily. They may include the credentials for the store."""
    previous = {name: os.environ.get(name) for name in variables if name != VARIABLE}
    os.environ.update({name: variables[name] for name in previous})
    try:
        yield
    finally:
        for name, value in previous.items():
            if value is None:
                del os.environ[name]
            else:
                os.environ[name] = value
