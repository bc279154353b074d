"""The caller's engine processes: one for each combination of a location and a state of the caller.

A child inherits the caller's variables, working directory and import path. When one of them changes, the next call gets
a new child, and the old one exits once its runs have finished. A child also exits when its control socket closes, so
it needs no signal and notices a `kill -9` of the caller.

The child of an `app.testing()` block is reused, because imports are most of its cost. It opens a new engine on a new
store for each test, so there is no list of state to reset. Rejected: an engine in the caller's process, where a test's
mocks of time would reach Raft and the timers.
"""

from __future__ import annotations

import atexit
import itertools
import os
import shutil
import socket
import sys
import tempfile
import threading
from collections import deque
from collections.abc import Callable, Hashable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import IO, Final

from graft.errors import UsageError
from graft.platform.launcher import start_python
from graft.platform.polling import poll_descriptors
from graft.platform.terminal import terminal_variables
from graft.sdk.messages import (
    CALL,
    DETACHED,
    DISCARD,
    NOTICE,
    READ_BYTES,
    RETIRE,
    Deliver,
    EngineSetup,
    encode,
    pop_message,
)
from graft.storage.lock import LOCK, read_lock_owner
from graft.use_cases.connections.location import Location
from graft.usercode.calling_step import calling_run

MAX_WARM: Final = 3  # engines that stay alive without work
DISCARD_SECONDS: Final = 5.0  # for a test's engine to close, before its process is killed instead of reused
MAX_DIAGNOSTIC_BYTES: Final = 4000


def notify(text: str) -> None:
    """Print a line on the caller's standard error."""
    if sys.stderr is not None:
        with suppress(OSError, ValueError):
            sys.stderr.write(f"{text}\n")


def caller_state() -> Hashable:
    """Return a snapshot of what a child inherits."""
    # Every public way to read all variables runs Python code for each one, which takes ten times as long.
    variables = getattr(os.environb, "_data", os.environb)
    return frozenset(variables.copy().items()), os.getcwd(), tuple(sys.path), sys.executable


def child_arguments(module: str) -> list[str]:
    """Return the arguments with which Python calls `main` in a module of this package, on the caller's path."""
    code = f"import sys; sys.path[:] = sys.argv[1:]; del sys.argv[1:]; from {__package__}.{module} import main; main()"
    return ["-c", code, *map(os.path.abspath, sys.path)]


def _open_output() -> IO[bytes]:
    """Open the file for what an engine prints, which is discarded if there is no temporary directory."""
    try:
        return tempfile.TemporaryFile()
    except FileNotFoundError:
        return open(os.devnull, "r+b")


class _Connection:
    """A socket that carries all concurrent calls to an engine, and closes when the last one has ended.

    Only its thread reads and writes, so neither Ctrl-C nor a blocked event loop can hold up the other callers.
    """

    def __init__(self, channel: socket.socket) -> None:
        self._channel, (self._wakeup, self._waker) = channel, socket.socketpair()
        for end in (channel, self._waker):
            end.setblocking(False)
        self._lock, self._ids = threading.RLock(), itertools.count()
        self._calls: dict[int, Deliver] = {}
        self._requests: deque[bytes] = deque()
        self._is_open = True
        self._thread = threading.Thread(target=self._run, name="graft", daemon=True)
        self._flushed = threading.Event()

    def submit(self, request: bytes, deliver: Deliver) -> Callable[[], None] | None:
        """Start a call and return the function that cancels it, or return None if the connection has closed."""
        with self._lock:
            if not self._is_open:
                return None
            self._send(call_id := next(self._ids), request)
            self._calls[call_id] = deliver
            if self._thread.ident is None:
                self._thread.start()
        return partial(self._send, call_id, None)

    def _send(self, call_id: int, payload: bytes | None) -> None:
        with self._lock, suppress(BlockingIOError):
            if self._is_open:
                self._flushed.clear()
                self._requests.append(encode((call_id, payload)))
                self._waker.send(b"w")

    def _run(self) -> None:
        unsent = bytearray()
        received = bytearray()
        channel = self._channel.fileno()
        wakeup = self._wakeup.fileno()
        try:
            while self._is_open:
                with self._lock:
                    while self._requests:
                        unsent += self._requests.popleft()
                    if not unsent:
                        self._flushed.set()
                readable = poll_descriptors([channel, wakeup], None, writing=bool(unsent))
                if wakeup in readable:
                    self._wakeup.recv(READ_BYTES)
                if channel in readable:
                    data = self._channel.recv(READ_BYTES)
                    if not data:
                        return
                    received += data
                    while reply := pop_message(received):
                        self._dispatch(*reply)
                elif unsent:
                    try:
                        del unsent[: self._channel.send(unsent)]
                    except BlockingIOError:
                        continue
                    except BrokenPipeError:  # The engine is exiting, but may still reply to earlier requests.
                        unsent.clear()
        except ConnectionError:
            return
        finally:
            with self._lock, suppress(OSError):
                self._is_open = False
                self._channel.shutdown(socket.SHUT_RDWR)  # closing is not enough if the caller has forked
            self.release()
            self._flushed.set()
            for deliver in self._calls.values():
                deliver(("lost", None, self._thread))

    def _dispatch(self, call_id: int, kind: str, payload: bytes) -> None:
        with self._lock:
            deliver = self._calls.pop(call_id, None) if kind in ("result", "error") else self._calls.get(call_id)
            self._is_open = bool(self._calls)
        if deliver:
            deliver((kind, payload, None if self._is_open else self._thread))

    def flush(self) -> None:
        """Wait until the engine can read all requests, some of which no caller waits for."""
        if self._thread.is_alive():
            self._flushed.wait()

    def release(self) -> None:
        """Close the sockets, unless the thread is still there to do that. A fork does not inherit it."""
        if self._thread is threading.current_thread() or not self._thread.is_alive():
            self._is_open = False
            for end in (self._channel, self._wakeup, self._waker):
                end.close()


class EngineProcess:
    """A child that runs `graft.sdk.engine`. It has its own session, so Ctrl-C reaches only the caller."""

    def __init__(self, location: Location, resumed_flows: set[str]) -> None:
        self.is_retired = False
        self._output = _open_output()
        self._last_output = ""
        self._connection: _Connection | None = None
        self.control, theirs = socket.socketpair()
        with theirs:
            self._process = start_python(
                *child_arguments("engine"),
                env=os.environ | terminal_variables(),
                stdin=theirs.fileno(),
                stdout=self._output,
                stderr=self._output,
                start_new_session=True,
            )
        self.open(location, resumed_flows)

    def open(self, location: Location, resumed_flows: set[str]) -> None:
        """Make a new child serve a location, or one that has discarded its last. `submit` notices if it has exited."""
        directory = "/"
        with suppress(FileNotFoundError):
            directory = os.getcwd()
        import_path = [os.path.abspath(entry) for entry in sys.path]
        variables = os.environ | terminal_variables()
        if (run := calling_run()) is not None:  # As under a command, the runs that a task starts take no turns.
            variables["GRAFT_RUN_ID"] = run.id
        setup = EngineSetup(location, resumed_flows, variables, directory, import_path)
        with suppress(ConnectionError):
            self.control.sendall(encode(setup))

    def discard(self) -> bool:
        """Close the store of a test, and return whether the child can open another."""
        self._connection = None  # Its thread ends when the child closes the other end.
        with suppress(OSError):
            self.control.send(DISCARD)
            has_replied = bool(poll_descriptors([self.control.fileno()], DISCARD_SECONDS))
            return has_replied and self.control.recv(1) == DISCARD
        return False

    def submit(self, request: bytes, deliver: Deliver) -> Callable[[], None]:
        """Start a call, and return the function that cancels it. Raises ConnectionError if the engine has stopped."""
        while not (cancel := self._connection and self._connection.submit(request, deliver)):
            ours, theirs = socket.socketpair()
            with ours, theirs:
                socket.send_fds(self.control, [CALL], [theirs.fileno()])
                self._connection = _Connection(ours.dup())
        return cancel

    @property
    def pid(self) -> int:
        return self._process.pid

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
        if self._connection:
            self._connection.flush()
        with suppress(OSError):
            self.control.shutdown(socket.SHUT_WR)
            with self.control.makefile("rb") as responses:
                while (kind := responses.read(1)) == NOTICE:
                    notify(f"graft: {responses.readline().decode(errors='replace').rstrip()}")
            if kind == DETACHED:
                return
        self._process.wait()

    def kill(self) -> None:
        self._process.kill()
        self._process.wait()

    def descriptors(self) -> tuple[int, int]:
        """Return the descriptors that stay open between calls."""
        return self.control.fileno(), self._output.fileno()

    def release(self) -> None:
        """Close this process's descriptors without affecting the child."""
        self.last_output()
        if self._connection:
            self._connection.release()
        self.control.close()
        self._output.close()
        self._process.returncode = self._process.returncode or 0  # `Popen` warns about a child that it gives up


class EnginePool:
    """The engine processes of this caller. It is thread-safe, and a forked caller starts with an empty one."""

    def __init__(self) -> None:
        self._lock = threading.RLock()
        self._engines: dict[tuple[Location, Hashable], EngineProcess] = {}  # least recently used first
        self._exiting: list[EngineProcess] = []
        self._spares: list[EngineProcess] = []  # left by tests that have ended
        self._resumed_flows: dict[Location, set[str]] = {}  # whose runs the newest engine of each location adopts
        self.shutdowns = 0

    def add_resumed_flow(self, location: Location, name: str) -> None:
        """Make the later engines of a data directory adopt the interrupted runs of a flow too."""
        with self._lock:
            self._resumed_flows.setdefault(location, set()).add(name)

    def is_owner(self, location: Location) -> bool:
        """Return whether an engine of this caller owns a data directory."""
        pids = [engine.pid for key, engine in self._engines.copy().items() if key[0] == location]
        owner = read_lock_owner(Path(location.data, LOCK)) if pids else None
        return owner is not None and owner.pid in pids

    def submit(self, location: Location, request: bytes, deliver: Deliver) -> tuple[EngineProcess, Callable[[], None]]:
        """Start a call, and return its engine and the function that cancels it."""
        # A test of an app may patch the environment at any time, but its steps do not run in the engine.
        key = location, None if location.is_temporary else caller_state()
        with self._lock:
            if location.is_temporary and not os.path.isdir(location.data):
                hint = "use its handle inside that block"
                raise UsageError("this run was deleted when `app.testing()` ended", hint=hint)
            engine = self._engines[key] = self._engines.pop(key) if key in self._engines else self._start(location)
            try:
                return engine, engine.submit(request, deliver)
            except ConnectionError:
                self._exiting.append(self._engines.pop(key))
                deliver(("lost", None, None))
                return engine, lambda: None

    def _start(self, location: Location) -> EngineProcess:
        for age, (key, engine) in enumerate(reversed(list(self._engines.items())), 1):
            if engine.has_exited():
                self._exiting.append(self._engines.pop(key))
            elif key[0].is_temporary:
                continue
            elif key[0] == location or (age >= MAX_WARM and key[0] not in self._resumed_flows):
                engine.retire()
        self._reap()
        resumed_flows = self._resumed_flows.get(location, set())
        if not (location.is_temporary and self._spares):
            return EngineProcess(location, resumed_flows)
        engine = self._spares.pop()
        engine.open(location, resumed_flows)
        return engine

    def _reap(self) -> None:
        for engine in [engine for engine in self._exiting if engine.has_exited()]:
            self._exiting.remove(engine)
            engine.release()

    def shutdown(self) -> None:
        """Stop all engines."""
        with self._lock:
            self.shutdowns += 1
            self._resumed_flows.clear()
            while self._engines:
                self._exiting.append(engine := self._engines.popitem()[1])
                engine.stop()
            while self._spares:
                self._exiting.append(engine := self._spares.pop())
                engine.kill()
            self._reap()

    def discard(self, directory: str) -> None:
        """Close the engines of a test's directory, and delete it before a waiting call can start another in it."""
        with self._lock:
            for key in [key for key in self._engines if key[0].data == directory]:
                engine = self._engines.pop(key)
                self._exiting.append(engine)
                if key[0].is_temporary and engine.discard():
                    self._spares.append(self._exiting.pop())
                else:
                    engine.kill()
            shutil.rmtree(directory, ignore_errors=True)
            self._reap()

    def descriptors(self) -> set[int]:
        """Return the descriptors of idle engines, which a fork closes."""
        with self._lock:
            all_engines = (*self._engines.values(), *self._exiting, *self._spares)
            return {number for engine in all_engines for number in engine.descriptors()}

    def release(self) -> None:
        """Forget all engines without stopping them."""
        self._lock = threading.RLock()  # another thread may have held it during a fork
        for engine in (*self._engines.values(), *self._exiting, *self._spares):
            engine.release()
        self._engines, self._exiting = {}, []
        self._spares = []
        self._resumed_flows = {}


engines: Final = EnginePool()
atexit.register(engines.release)
atexit.register(engines.shutdown)  # runs first
os.register_at_fork(after_in_child=engines.release)
