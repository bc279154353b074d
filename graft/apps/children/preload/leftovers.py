"""The threads and connections that an import has left open, which a fork would lose or share.

They are read from `/proc`, so those of native drivers count too. To name the module that opened each, the same lists
are compared before and after every module's code. An audit hook would give the line, but sees no native driver.
"""

from __future__ import annotations

import fcntl
import os
import signal
import socket
import stat
import sys
import threading
import time
import warnings
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from importlib.machinery import SourceFileLoader
from pathlib import Path
from types import ModuleType
from typing import Final, NamedTuple

from graft.apps.children.preload.patches import replaced
from graft.apps.children.preload.telemetry import find_batch_processors
from graft.sdk.processes import engines

THREAD_EXIT_SECONDS: Final = 2.0  # for a thread that is about to end
POLL_SECONDS: Final = 0.01
ALLOCATOR_THREAD: Final = "jemalloc_bg_thd"  # PyArrow and Polars start it, and jemalloc has handlers for forks.


class Descriptor(NamedTuple):
    """A descriptor, with the identity of its file, since numbers are reused."""

    number: int
    file: tuple[int, int]
    kind: int  # such as `stat.S_IFSOCK`

    @property
    def path(self) -> str:
        return f"/proc/self/fd/{self.number}"


class Leftovers:
    """A tracker of the threads and descriptors that this process opens after it is created."""

    def __init__(self) -> None:
        self._inherited = _descriptors()
        self._modules: list[str] = []  # whose code is running, the innermost last
        self._openers: dict[Descriptor | int, str] = {}  # by descriptor or native thread id

    @contextmanager
    def watching_imports(self) -> Iterator[None]:
        """Record which module opens each thread and descriptor."""
        execute = SourceFileLoader.exec_module

        def exec_module(loader: SourceFileLoader, module: ModuleType) -> None:
            self._attribute()
            self._modules.append(loader.name)
            try:
                execute(loader, module)
            finally:
                self._attribute()
                self._modules.pop()

        with replaced(SourceFileLoader, "exec_module", exec_module):
            yield

    def _attribute(self) -> None:
        module = self._modules[-1] if self._modules else ""
        opened: list[Descriptor | int] = [*_descriptors() - self._inherited, *_other_threads()]
        self._openers = {resource: self._openers.get(resource, module) for resource in opened}

    def descriptors(self) -> list[Descriptor]:
        """Return the new descriptors, except Graft's own and copies of the standard streams, which children share."""
        streams = {descriptor.file for descriptor in self._inherited if descriptor.number <= 2}
        own = engines.descriptors()
        opened = sorted(_descriptors() - self._inherited)
        return [descriptor for descriptor in opened if descriptor.file not in streams and descriptor.number not in own]

    def describe(self) -> list[str]:
        """Return a phrase for each thread and connection that makes a fork unsafe."""
        found: dict[Descriptor | int, str] = {thread: _describe_thread(thread) for thread in _lasting_threads()}
        for descriptor in self.descriptors():
            if description := _describe_connection(descriptor):
                found[descriptor] = description
        phrases = []
        for resource, description in found.items():
            module = self._openers.get(resource)
            origin = f"the import of {module}" if module else "the start-up, such as a Django application's `ready`"
            phrases.append(f"{description}, from {origin}")
        return list(dict.fromkeys(phrases))


def fork_quietly() -> int:
    """Fork without Python's warning about threads, which `Leftovers` has judged."""
    with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
        return os.fork()


# Threads


def _other_threads() -> set[int]:
    return set(map(int, os.listdir("/proc/self/task"))) - {os.getpid()}


def _lasting_threads() -> list[int]:
    """Return the native ids of the threads that would be running during a fork, and missing after it."""
    if _unsafe_threads():
        # Libraries such as NumPy's OpenBLAS stop their threads before each fork, which only a fork can show.
        if (pid := fork_quietly()) == 0:
            os._exit(0)
        with suppress(ChildProcessError, ProcessLookupError):  # The app may ignore SIGCHLD.
            os.kill(pid, signal.SIGKILL)  # A handler of the fork may wait for one of the threads.
            os.waitpid(pid, 0)
    deadline = time.monotonic() + THREAD_EXIT_SECONDS
    while (threads := _unsafe_threads()) and time.monotonic() < deadline:
        time.sleep(POLL_SECONDS)
    return threads


def _unsafe_threads() -> list[int]:
    idle = set(find_batch_processors())
    # Graft's client leaves idle threads in Trio's cache, which Trio empties in a fork.
    frames = sys._current_frames()
    for thread in threading.enumerate():
        frame = frames.get(thread.ident or 0)
        if frame is not None and frame.f_globals.get("__name__") == "trio._core._thread_cache":
            idle.add(thread.native_id)
    return sorted(thread for thread in _other_threads() - idle if _native_name(thread) != ALLOCATOR_THREAD)


def _native_name(native_id: int) -> str:
    with suppress(OSError):
        return Path(f"/proc/self/task/{native_id}/comm").read_text(errors="replace").strip()
    return ""


def _describe_thread(native_id: int) -> str:
    for thread in threading.enumerate():
        if thread.native_id == native_id:
            kind = type(thread)
            suffix = "" if kind is threading.Thread else f" ({kind.__module__}.{kind.__qualname__})"
            return f"the thread {thread.name!r}{suffix}"
    return f"the native thread {_native_name(native_id)!r}"


# Descriptors


def _descriptors() -> set[Descriptor]:
    descriptors = set()
    for number in map(int, os.listdir("/proc/self/fd")):
        with suppress(OSError):  # One of them was that of the listing.
            status = os.fstat(number)
            descriptors.add(Descriptor(number, (status.st_dev, status.st_ino), stat.S_IFMT(status.st_mode)))
    return descriptors


def _describe_connection(descriptor: Descriptor) -> str:
    """Describe a descriptor that processes cannot share, or return an empty string."""
    with suppress(OSError):  # A thread has closed it.
        match descriptor.kind:
            case stat.S_IFSOCK:
                return _describe_socket(descriptor.number)
            case stat.S_IFIFO:
                return "a pipe"
            case stat.S_IFREG if os.readlink(descriptor.path).startswith("/"):
                # This is what a connection to an embedded database looks like. A log is only written or appended to.
                flags = fcntl.fcntl(descriptor.number, fcntl.F_GETFL)
                if flags & (os.O_ACCMODE | os.O_APPEND) == os.O_RDWR:
                    return f"the database or read-write file {os.readlink(descriptor.path)}"
            case stat.S_IFCHR | stat.S_IFDIR:
                pass
            case _:
                name = os.readlink(descriptor.path).removeprefix("anon_inode:").strip("[]")
                return "an event loop" if name == "eventpoll" else f"a descriptor of the type {name}"
    return ""


def _describe_socket(number: int) -> str:
    was_blocking = os.get_blocking(number)
    connection = socket.socket(fileno=number)
    try:
        if connection.type == socket.SOCK_DGRAM:
            return ""  # The datagrams of syslog and StatsD cannot interleave, and get no response.
        try:
            peer = connection.getpeername()
        except OSError:
            return f"a socket at {_format_address(connection.getsockname()) or 'no address'}"
        return f"a connection to {_format_address(peer)}" if peer else "a pair of sockets"
    finally:
        connection.detach()
        os.set_blocking(number, was_blocking)  # A default timeout has changed it.


def _format_address(address: object) -> str:
    if isinstance(address, tuple):
        return ":".join(map(str, address[:2]))
    return os.fsdecode(address).replace("\0", "@") if isinstance(address, (str, bytes)) else str(address)
