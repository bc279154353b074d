"""Guards that report Graft code that bypasses the simulated adapters.

A run with real tasks has no guards, because it replaces the same functions. Only direct calls are blocked.
The standard library's internal calls, such as log timestamps, do not affect a run.
"""

from __future__ import annotations

import builtins
import os
import random
import secrets
import socket
import subprocess
import sys
import threading
import time
import uuid
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from typing import Any, Final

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
    | {f"graft.sim.services.{name}" for name in ("links", "proxy", "postgresql.backend")}
)
"""Exempt modules. Two only identify processes, of which the simulator starts none. One discards unread output.

The proxy may serve the background threads of a pool at any time.
"""


_exemptions: Final[list[None]] = []  # not a context variable, because an async flow runs in a context of its own


@contextmanager
def unguarded() -> Iterator[None]:
    """Lift the guards for a block that does not yield."""
    _exemptions.append(None)
    try:
        yield
    finally:
        _exemptions.pop()


class AdapterBypassed(AssertionError):
    """Raised when code bypasses the simulated adapters."""


def guard_adapters() -> AbstractContextManager[None]:
    """Make forbidden calls raise within the block."""
    return patched(
        (owner, name, _guard(getattr(owner, name), f"{description} ({owner.__name__}.{name})"))
        for description, targets in FORBIDDEN.items()
        for owner, names in targets
        for name in names
    )


def _guard(real: Callable[..., Any], description: str) -> Callable[..., Any]:
    def guarded(*args: Any, **kwargs: Any) -> Any:
        caller = sys._getframe(1)
        module = caller.f_globals.get("__name__", "")
        if module.startswith("graft.") and module not in HARMLESS and not _exemptions:
            raise AdapterBypassed(f"{module}, line {caller.f_lineno}, {description}")
        return real(*args, **kwargs)

    return guarded
