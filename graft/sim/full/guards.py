"""Guards that report Graft code or real tasks that bypass the simulated adapters.

Only direct calls are blocked. The standard library's internal calls, such as log timestamps, do not affect a run.
"""

from __future__ import annotations

import builtins
import io
import os
import random
import secrets
import socket
import subprocess
import sys
import sysconfig
import threading
import time
import uuid
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from contextvars import ContextVar
from types import FrameType
from typing import Any, Final

from graft.errors import UsageError
from graft.sim.patches import patched

FORBIDDEN: Final[Mapping[str, tuple[tuple[Any, tuple[str, ...]], ...]]] = {
    "reads the real clock": (
        (time, ("time", "time_ns", "monotonic", "monotonic_ns", "perf_counter", "perf_counter_ns", "clock_gettime")),
    ),
    "sleeps in real time": ((time, ("sleep",)),),
    "draws real random numbers": (
        (random, ("random", "randint", "randrange", "getrandbits", "choice", "sample", "shuffle", "uniform")),
        (secrets, ("randbits", "randbelow", "choice", "token_bytes", "token_hex", "token_urlsafe")),
        (os, ("urandom",)),
        (uuid, ("uuid1", "uuid4")),
    ),
    "starts a thread": ((threading.Thread, ("start",)),),
    "starts a program": ((subprocess.Popen, ("__init__",)), (os, ("fork",))),
    "opens a file": ((builtins, ("open",)), (os, ("open",))),
    "opens a socket": ((socket.socket, ("__init__",)),),
}

HARMLESS: Final = frozenset(
    {"graft.platform.processes", "graft.worker.processes.process_table", "graft.cli.render.terminal"}
)
"""Exempt modules. Two only identify processes, of which the simulator starts none. One discards unread output."""

ALTERNATIVES: Final = (
    "the clock, `sleep` and `to_thread` of Trio and asyncio are simulated; pass other values as arguments"
)

LIBRARIES: Final = tuple(
    {sysconfig.get_path(name) for name in ("stdlib", "platstdlib", "purelib", "platlib")}
    | {entry for entry in sys.path if entry.endswith(("/site-packages", "/dist-packages"))}  # user and system packages
)

in_step: Final[ContextVar[str]] = ContextVar("in_step", default="")
"""The path of the step whose code is running, or ""."""


_exemptions: Final[list[None]] = []  # not a context variable, because an async flow runs in a context of its own


@contextmanager
def unguarded() -> Iterator[None]:
    """Lift the guards for a block that does not yield."""
    _exemptions.append(None)
    try:
        yield
    finally:
        _exemptions.pop()


def not_simulated(path: str, reason: str, hint: str) -> UsageError:
    """Build the error for a task that cannot be simulated."""
    return UsageError(f"`{path}` cannot be simulated: {reason}", hint=f"{hint}\nremove `real = true` to mock the step")


class AdapterBypassed(AssertionError):
    """Raised when code bypasses the simulated adapters."""


def guard_adapters(abort: Callable[[Exception], None]) -> AbstractContextManager[None]:
    """Make forbidden calls raise within the block. A task could catch the error, so the run is also aborted."""
    return patched(
        (owner, name, _guard(getattr(owner, name), f"{description} ({owner.__name__}.{name})", abort))
        for description, targets in FORBIDDEN.items()
        for owner, names in targets
        for name in names
    )


def _guard(real: Callable[..., Any], description: str, abort: Callable[[Exception], None]) -> Callable[..., Any]:
    def guarded(*args: Any, **kwargs: Any) -> Any:
        caller = sys._getframe(1)
        if _is_forbidden(caller) and not (real is io.open and in_step.get()):  # `sandbox` confines the files of steps
            message = f"{caller.f_globals.get('__name__')}, line {caller.f_lineno}, {description}"
            if path := in_step.get():
                abort(not_simulated(path, message, ALTERNATIVES))
            raise AdapterBypassed(message)
        return real(*args, **kwargs)

    return guarded


def _is_forbidden(caller: FrameType) -> bool:
    if _exemptions:
        return False
    module = caller.f_globals.get("__name__", "")
    if module.startswith("graft."):
        return module not in HARMLESS
    return bool(in_step.get()) and not caller.f_code.co_filename.startswith(LIBRARIES)
