"""The kernel's confinement of a process that simulates real tasks.

Native code raises no audit events, so only the kernel can keep it from absolute paths and the network. `graft sim`
confines its main thread before it imports the user's code, and every later thread and worker process inherits that. One
thread is started beforehand, to write the reports and remove the scratch directories.

A process that outlives the simulation, such as a test runner, is never confined. Confining only a thread would not do:
the pools that Arrow, Polars or DuckDB start from it would stay confined, and those that started earlier would escape.
"""

from __future__ import annotations

import os
import tempfile
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from contextvars import ContextVar
from pathlib import Path
from typing import Any, Final, ParamSpec, TypeVar

from attrs import frozen

from graft.errors import UsageError
from graft.platform.landlock import restrict_thread
from graft.sim.patches import patched

P = ParamSpec("P")
T = TypeVar("T")

SCRATCH_PREFIX: Final = "graft-sim-"
SWITCH: Final = "GRAFT_SIM_CONFINE"
REQUIRED: Final = ("file writes", "TCP", "signals", "Unix sockets")
DEVICES: Final = "/dev"  # terminals, GPUs, and the semaphores of `multiprocessing`
_ROOT: Final = "_GRAFT_SIM_ROOT"  # these two variables inform spawned processes
_DENIED: Final = "_GRAFT_SIM_DENIED"

_free_thread: Final[ContextVar[ThreadPoolExecutor | None]] = ContextVar("free_thread", default=None)


@frozen
class Protection:
    """The protection of real files in a simulation.

    Attributes:
        denied: The kinds of access that the kernel denied. Without any, changes to real files were only detected.
        not_copied: The relative paths that exceeded the limits of the scratch directory.
    """

    denied: Sequence[str]
    not_copied: Sequence[str]

    def record(self) -> dict[str, Any]:
        kernel = "landlock" if self.denied else None
        return {"files": "copy", "kernel": kernel, "denied": list(self.denied), "not_copied": list(self.not_copied)}


@contextmanager
def protected_process(*, may_confine: bool) -> Iterator[None]:
    """Provide the `scratch_root` of this process and its children. Confinement lasts beyond the block."""
    root = tempfile.TemporaryDirectory(prefix=SCRATCH_PREFIX, ignore_cleanup_errors=True)
    may_confine = may_confine and os.environ.get(SWITCH) != "0" and not Path.cwd().is_relative_to(DEVICES)
    with ThreadPoolExecutor(1) as thread:
        token = _free_thread.set(thread)
        try:
            run_unconfined(os.environ.update, {_ROOT: root.name})  # starts the thread
            if may_confine and (denied := restrict_thread([root.name, DEVICES, "/dev/stdout", "/dev/stderr"])):
                os.environ.update({_DENIED: ",".join(denied), "TMPDIR": root.name})
            with patched([(tempfile, "tempdir", root.name)]):
                yield
        finally:
            del os.environ[_ROOT]
            run_unconfined(root.cleanup)
            _free_thread.reset(token)


def require_confinement() -> None:
    """Raise `UsageError` unless the kernel confines this process, or the user has accepted that it does not."""
    missing = [access for access in REQUIRED if access not in denied_by_kernel()]
    if missing and os.environ.get(SWITCH) not in ("0", "partial"):
        raise UsageError(
            f"cannot run all code safely: the kernel does not block these for this process: {', '.join(missing)}",
            hint="a command or a native database driver could reach production; use `graft sim` on a newer Linux\n"
            f"in a container or CI job without such access, set {SWITCH}=partial to use what the kernel offers",
        )


def run_unconfined(function: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
    """Call a function that writes one of the command's own files. It must not run the user's code."""
    thread = _free_thread.get()
    return function(*args, **kwargs) if thread is None else thread.submit(function, *args, **kwargs).result()


def scratch_root() -> str | None:
    """Return the directory that `protected_process` removes at its end, or None outside of it."""
    return os.environ.get(_ROOT)


def denied_by_kernel() -> list[str]:
    """Return the kinds of access that the kernel denies this process. If there are any, they include file writes."""
    return [name for name in os.environ.get(_DENIED, "").split(",") if name]
