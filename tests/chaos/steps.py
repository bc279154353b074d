"""Trivial workload steps that record their executions independently of Graft.

Members import this file as `chaossteps`. Each step appends a line to a shared file at its start, effect and end (see
`evidence.py`). A line is a single append of under 4 KiB, so lines from different processes stay intact and ordered.
"""

from __future__ import annotations

import os
import time
import zlib
from types import TracebackType

import trio

from graft import Context

STUMBLES = 4  # one step in this many fails its first attempt, before any effect


class Busy(Exception):
    """A retryable failure with no effect."""


class Declined(Exception):
    """A permanent failure with no effect."""


class Trace:
    """The log writer for one execution of a step."""

    def __init__(self, ctx: Context, path: str) -> None:
        self._path = path
        self._who = f"{ctx.run_id} {ctx.step} {os.environ['CHAOS_MEMBER']} {os.urandom(6).hex()}"
        self._keys = f"{ctx.idempotency_key} {ctx.undoes_key or '-'}"

    def __enter__(self) -> Trace:
        self.record("began")
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.record("ended" if error is None else "stopped")

    def did(self) -> None:
        """Write the line that represents the step's effect."""
        self.record("did")

    def record(self, what: str) -> None:
        file = os.open(self._path, os.O_WRONLY | os.O_APPEND | os.O_CREAT)
        try:
            os.write(file, f"{what} {self._who} {time.time() * 1000:.3f} {self._keys}\n".encode())
        finally:
            os.close(file)


async def work(ctx: Context, path: str, seconds: float, value: int) -> int:
    with Trace(ctx, path) as trace:
        await trio.sleep(seconds)
        trace.did()
    return value + 1


def blocking(ctx: Context, path: str, seconds: float, value: int) -> int:
    with Trace(ctx, path) as trace:
        time.sleep(seconds)
        trace.did()
    return value + 1


async def act(ctx: Context, path: str, seconds: float) -> bool:
    """Take effect halfway through, so that an interrupted attempt has an uncertain outcome."""
    with Trace(ctx, path) as trace:
        stumble(ctx)
        await trio.sleep(seconds / 2)
        trace.did()
        await trio.sleep(seconds / 2)
    return True


def act_in_thread(ctx: Context, path: str, seconds: float) -> bool:
    """Run like `act`, in a thread that can only be stopped by killing its process."""
    with Trace(ctx, path) as trace:
        stumble(ctx)
        time.sleep(seconds / 2)
        trace.did()
        time.sleep(seconds / 2)
    return True


def stumble(ctx: Context) -> None:
    if ctx.attempt == 1 and zlib.crc32(ctx.idempotency_key.encode()) % STUMBLES == 0:
        raise Busy("nothing was done")


async def close(ctx: Context, path: str, seconds: float, fails: bool) -> bool:
    with Trace(ctx, path) as trace:
        await trio.sleep(seconds)
        if fails:
            raise Declined("nothing was done")
        trace.did()
    return True


async def has_acted(ctx: Context, path: str, seconds: float) -> bool:
    """Return whether the step's effect was logged. Used as its `check`."""
    await trio.sleep(seconds)
    return _has_effect(path, ctx.idempotency_key)


def _has_effect(path: str, key: str) -> bool:
    with open(path) as file:
        return any(line.startswith("did ") and line.split()[6] == key for line in file)
