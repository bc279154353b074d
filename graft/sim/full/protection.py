"""The kernel's confinement of a simulation with real tasks, as its processes see it. `supervisor` sets it up.

Native code raises no audit events, so only the kernel can keep it from absolute paths and the network. The simulator
confines its main thread before it imports the user's code, and every later thread and worker process inherits that. One
thread is started beforehand, to write the reports.

A process that outlives the simulation, such as a test runner, is never confined. Confining only a thread would not do:
the pools that Arrow, Polars or DuckDB start from it would stay confined, and those that started earlier would escape.

The simulating processes and the supervisor communicate through files in the scratch root, which needs no channel to
each worker process: a *permit* allows an address, and a log for each process lists the connections that were refused.
"""

from __future__ import annotations

import hashlib
import ipaddress
import os
import socket
import threading
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from contextvars import ContextVar
from functools import cache
from pathlib import Path
from typing import Any, Final

from attrs import frozen

from graft.errors import UsageError
from graft.platform.landlock import FILES, TRUNCATION

SCRATCH_PREFIX: Final = "graft-sim-"
SWITCH: Final = "GRAFT_SIM_CONFINE"
REQUIRED: Final = (FILES, TRUNCATION, "TCP", "signals", "Unix sockets")
NOT_OWNED: Final = "this process belongs to another program"
PYTHON_SERVICES_HINT: Final = (
    'in Python, that is @flow(sim={"services": {"DATABASE_URL": "postgresql"}}); '
    "an app declares `services` in pyproject.toml, under [tool.graft.sim]"
)
SERVICES_HINT: Final = (
    "for a disposable database, read its address from an environment variable, and declare that in [sim.services], "
    'as in DATABASE_URL = "postgresql" or REDIS_URL = "redis"; route HTTP requests with [sim.http], which a '
    "command reaches only through $https_proxy or $http_proxy\n"
    f"{PYTHON_SERVICES_HINT}"
)

# These variables inform spawned processes.
_ROOT: Final = "_GRAFT_SIM_ROOT"
_DENIED: Final = "_GRAFT_SIM_DENIED"
_SUPERVISED: Final = "_GRAFT_SIM_SUPERVISED"
_OBSTACLE: Final = "_GRAFT_SIM_OBSTACLE"  # why the confinement is incomplete

_free_thread: Final[ContextVar[ThreadPoolExecutor | None]] = ContextVar("free_thread", default=None)


@frozen
class Protection:
    """The protection of real data in a simulation.

    Attributes:
        denied: The kinds of access that the kernel denied. Without file writes, changes to files were only detected.
        not_copied: The relative paths that exceeded the limits of the scratch directory.
    """

    denied: Sequence[str]
    not_copied: Sequence[str]

    @property
    def exposure(self) -> str:
        return _describe_exposure(self.denied)

    def record(self) -> dict[str, Any]:
        return {
            "files": "copy",
            "kernel": "landlock" if FILES in self.denied else None,
            "denied": list(self.denied),
            "not_copied": list(self.not_copied),
            "exposure": self.exposure,
        }


@contextmanager
def simulating(root: str, obstacle: str = "") -> Iterator[None]:
    """Publish the scratch root, and start the thread of `run_unconfined`."""
    with ThreadPoolExecutor(1) as thread:
        token = _free_thread.set(thread)
        try:
            run_unconfined(os.environ.update, {_ROOT: root, _OBSTACLE: obstacle})  # starts the thread
            yield
        finally:
            del os.environ[_ROOT], os.environ[_OBSTACLE]
            _free_thread.reset(token)


def record_confinement(denied: Sequence[str], obstacle: str, *, is_supervised: bool) -> None:
    os.environ.update({_DENIED: ",".join(denied), _OBSTACLE: obstacle, _SUPERVISED: "1" if is_supervised else ""})


def require_confinement() -> None:
    """Raise `UsageError` unless the kernel confines this process, or the user has accepted that it does not."""
    if not set(REQUIRED) <= set(denied_by_kernel()) and os.environ.get(SWITCH) not in ("0", "partial"):
        raise UsageError(
            f"cannot confine the real tasks: {os.environ.get(_OBSTACLE) or NOT_OWNED}",
            hint=f"on a machine without access to real data, {SWITCH}=partial runs them anyway, but then {exposure()}",
        )


def exposure() -> str:
    """Return a sentence about the real data that this process's tasks can reach, or "" if it is fully confined."""
    return _describe_exposure(denied_by_kernel())


def _describe_exposure(denied: Sequence[str]) -> str:
    risks = []
    if FILES not in denied:
        risks.append("change real files by their absolute paths")
    elif TRUNCATION not in denied:
        risks.append("truncate real files")
    if sockets := [kind for kind in ("TCP", "UDP", "Unix sockets") if kind not in denied]:
        services = "services" if sockets == ["UDP"] else "databases and services"
        risks.append(f"write to real {services} (over {', '.join(sockets)})")
    if "signals" not in denied:
        risks.append("kill other processes")
    if not risks:
        return ""
    actions = " and ".join(filter(None, [", ".join(risks[:-1]), risks[-1]]))
    return (
        f"programs and native code, such as database drivers, can {actions}; "
        "what they change there is neither restored nor compared"
    )


def run_unconfined[**P, T](function: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
    """Call a function that writes one of the command's own files. It must not run the user's code."""
    thread = _free_thread.get()
    return function(*args, **kwargs) if thread is None else thread.submit(function, *args, **kwargs).result()


def scratch_root() -> str | None:
    """Return the directory that `protected_process` removes at its end, or None outside of it."""
    return os.environ.get(_ROOT)


def denied_by_kernel() -> list[str]:
    """Return the kinds of access that the kernel denies this process."""
    return [name for name in os.environ.get(_DENIED, "").split(",") if name]


def are_files_confined() -> bool:
    return FILES in denied_by_kernel()


# Connections


def allow_connections(address: tuple[str, int] | str | os.PathLike[str], *, this_thread: bool = False) -> list[Path]:
    """Let the simulation connect to a `(host, port)` or a Unix socket's path. Without a supervisor, do nothing.

    DNS is out of reach here, so the host must be an IP address or appear in `/etc/hosts`. With `this_thread`, only the
    calling thread may connect. Deleting the returned permits revokes that.
    """
    if (root := _supervised_root()) is None:
        return []
    if isinstance(address, tuple):
        entries = socket.getaddrinfo(address[0], address[1], type=socket.SOCK_STREAM)
        peers = [format_address(str(entry[4][0]), address[1]) for entry in entries]
    else:
        peers = [os.path.realpath(address)]
    permits = [permit_file(root, peer, threading.get_native_id() if this_thread else 0) for peer in peers]
    for permit in permits:
        permit.touch()
    return permits


class Refusals:
    """The connections that the supervisor refuses this process and its programs from now on."""

    def __init__(self) -> None:
        root = _supervised_root()
        self._log = None if root is None else _open_log(root, os.getpid())
        self._start = 0 if self._log is None else os.fstat(self._log).st_size

    def describe(self) -> str:
        """Return a sentence that names the refused addresses, or "" if there are none."""
        if self._log is None:
            return ""
        entries = os.pread(self._log, os.fstat(self._log).st_size - self._start, self._start).split(b"\0")[:-1]
        peers = [os.fsdecode(entry) for entry in dict.fromkeys(entries)]
        names = [f"{peer} (DNS)" if peer.endswith(":53") else peer for peer in peers[:3]]
        return f"the sandbox blocked a connection to {', '.join(names)}" if names else ""


def format_address(host: str, port: int) -> str:
    """Return the one spelling of an IP address and port."""
    address = ipaddress.ip_address(host.partition("%")[0])
    address = getattr(address, "ipv4_mapped", None) or address
    return f"{address}:{port}" if address.version == 4 else f"[{address}]:{port}"


def permit_file(root: str, peer: str, thread: int) -> Path:
    """Return the file whose existence lets a thread connect to a peer. Thread 0 stands for all."""
    return Path(root, f"permit-{thread}-{hashlib.sha256(os.fsencode(peer)).hexdigest()}")


def refusal_file(root: str, pid: int) -> Path:
    return Path(root, f"refusals-{pid}")


@cache
def _open_log(root: str, pid: int) -> int:
    return os.open(refusal_file(root, pid), os.O_RDONLY | os.O_CREAT, 0o600)


def is_supervised() -> bool:
    return bool(os.environ.get(_SUPERVISED))


def _supervised_root() -> str | None:
    return scratch_root() if is_supervised() else None
