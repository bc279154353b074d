"""The host's engine processes: one for each combination of a location and a state of the host.

A child inherits the host's variables, working directory and import path. When one of them changes, the next call gets
a new child, and the old one exits once its runs have finished. A child also exits when its control socket closes, so
it needs no signal and notices a `kill -9` of the host.
"""

from __future__ import annotations

import atexit
import os
import socket
import subprocess
import sys
import tempfile
import threading
from collections.abc import Hashable
from contextlib import suppress
from typing import Final

from graft.app.location import Location
from graft.sdk.messages import CALL, DETACHED, RETIRE, encode
from graft.worker.debugging.terminal import terminal_variables

MAX_WARM: Final = 3  # engines that stay alive without work
MAX_DIAGNOSTIC_BYTES: Final = 4000


def host_state() -> Hashable:
    """Return a snapshot of what a child inherits."""
    return frozenset(os.environb.copy().items()), os.getcwd(), tuple(sys.path), sys.executable


def child_command(module: str) -> list[str]:
    """Return the command line that calls `main` in a module of this package, with the host's import path."""
    code = f"import sys; sys.path[:] = sys.argv[1:]; del sys.argv[1:]; from {__package__}.{module} import main; main()"
    return [sys.executable, "-P", "-c", code, *map(os.path.abspath, sys.path)]


class EngineProcess:
    """A child that runs `graft.sdk.engine`. It has its own session, so Ctrl-C reaches only the host."""

    def __init__(self, location: Location) -> None:
        self.is_retired = False
        self._output = tempfile.TemporaryFile()  # noqa: SIM115 - closed by `release`
        self._last_output = ""
        self.control, theirs = socket.socketpair()
        self.control.setblocking(False)
        with theirs:
            self._process = subprocess.Popen(
                child_command("engine"),
                env=os.environ | terminal_variables(),
                stdin=theirs.fileno(),
                stdout=self._output,
                stderr=self._output,
                start_new_session=True,
            )
            self.control.sendall(encode(location))

    def offer(self, channel: socket.socket) -> bool:
        """Pass a call's socket, or return False if the engine has stopped. Raises BlockingIOError if it is behind."""
        try:
            socket.send_fds(self.control, [CALL], [channel.fileno()])
        except ConnectionError:
            return False
        return True

    def retire(self) -> None:
        if not self.is_retired:
            with suppress(OSError):
                self.control.send(RETIRE)
                self.is_retired = True

    def has_exited(self) -> bool:
        return self._process.poll() is not None

    def last_output(self) -> str:
        """Return the end of what the child printed, which explains a crash."""
        with suppress(OSError, ValueError):
            fd = self._output.fileno()
            offset = max(0, os.fstat(fd).st_size - MAX_DIAGNOSTIC_BYTES)
            self._last_output = os.pread(fd, MAX_DIAGNOSTIC_BYTES, offset).decode(errors="replace").strip()
        return self._last_output

    def stop(self) -> None:
        """Wait for the child to exit, unless it stays for the runs of other processes."""
        with suppress(OSError):
            self.control.shutdown(socket.SHUT_WR)
            self.control.setblocking(True)
            if self.control.recv(1) == DETACHED:
                return
        self._process.wait()

    def release(self) -> None:
        """Close this process's descriptors without affecting the child."""
        self.last_output()
        self.control.close()
        self._output.close()
        self._process.returncode = self._process.returncode or 0  # `Popen` warns about a child that it gives up


class EnginePool:
    """The engine processes of this host. It is thread-safe, and a forked host starts with an empty one."""

    def __init__(self) -> None:
        self._lock = threading.RLock()
        self._engines: dict[tuple[Location, Hashable], EngineProcess] = {}  # least recently used first
        self._exiting: list[EngineProcess] = []
        self.shutdowns = 0

    def offer(self, location: Location, channel: socket.socket) -> EngineProcess | socket.socket:
        """Pass a call's socket to an engine, and return that engine.

        If its backlog is full, return a socket that becomes writable when it is time to try again. Close it afterwards.
        """
        key = location, host_state()
        with self._lock:
            engine = self._engines[key] = self._engines.pop(key) if key in self._engines else self._start(location)
            try:
                if not engine.offer(channel):
                    self._exiting.append(self._engines.pop(key))  # the caller sees its socket close, and tries again
            except BlockingIOError:
                return engine.control.dup()
            return engine

    def _start(self, location: Location) -> EngineProcess:
        for age, (key, engine) in enumerate(reversed(list(self._engines.items())), 1):
            if engine.has_exited():
                self._exiting.append(self._engines.pop(key))
            elif key[0] == location or age >= MAX_WARM:
                engine.retire()
        self._reap()
        return EngineProcess(location)

    def _reap(self) -> None:
        for engine in [engine for engine in self._exiting if engine.has_exited()]:
            self._exiting.remove(engine)
            engine.release()

    def shutdown(self) -> None:
        """Stop all engines."""
        with self._lock:
            self.shutdowns += 1
            while self._engines:
                self._exiting.append(engine := self._engines.popitem()[1])
                engine.stop()
            self._reap()

    def release(self) -> None:
        """Forget all engines without stopping them."""
        self._lock = threading.RLock()  # another thread may have held it during a fork
        for engine in (*self._engines.values(), *self._exiting):
            engine.release()
        self._engines, self._exiting = {}, []


engines: Final = EnginePool()
atexit.register(engines.release)
atexit.register(engines.shutdown)  # runs first
os.register_at_fork(after_in_child=engines.release)
