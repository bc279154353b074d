"""The client for the process supervisor, which is started on demand.

If the supervisor dies, the client kills its processes and their attempts are lost. The next step starts a new one.
"""

from __future__ import annotations

import array
import contextlib
import errno
import itertools
import marshal
import os
import resource
import signal
import socket
import subprocess
import sys
import threading
from collections import deque
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from operator import methodcaller
from pathlib import Path
from typing import Any

import trio

from graft.platform import LINUX
from graft.platform.processes import start_time
from graft.security.keys.variables import without_master_key
from graft.worker.processes import process_table, stop_signals
from graft.worker.processes import supervisor as program
from graft.worker.processes.process_table import process_tag

START_LOCK = threading.Lock()
"""A lock that keeps Python steps from forking while a supervisor starts. The fork would inherit a pipe that `Popen`
reads to EOF, and block it.
"""

SWEEP_SECONDS = 0.05
SCANS = 5  # scans for the processes of a dead supervisor
READ_BYTES = 256 * 1024
NO_VARIABLES: Mapping[str, str] = {}

_encode = methodcaller("encode", sys.getfilesystemencoding(), sys.getfilesystemencodeerrors())  # `os.fsencode`, in C

OutputCallback = Callable[[str, bytes], None]
"""A callback for program output, which takes the stream ("out", "err" or HEARTBEAT) and the data."""

_ROOTS = itertools.count(1)
_DISCONNECT_ERRORS = (OSError, trio.ClosedResourceError, trio.BrokenResourceError)


class SupervisorLost(Exception):
    """The process supervisor died while it had processes."""


class SpawnFailed(Exception):
    """A program could not be started. `stage` is "cwd" or "exec". If `errno` is 0, only `reason` is meaningful."""

    def __init__(self, stage: str, errno: int, reason: str = "") -> None:
        self.reason = reason or os.strerror(errno)
        super().__init__(f"{stage}: {self.reason}")
        self.stage = stage
        self.errno = errno


class SupervisedProcess:
    """A supervised program and its process group. The caller must wait for it or close it."""

    def __init__(self, link: _Connection, number: int, tag: str, on_output: OutputCallback | None = None) -> None:
        self._link = link
        self.number = number
        self.tag = tag
        self._on_output = on_output
        self._error: Exception | None = None  # raised by the output callback
        self.pid: int | None = None
        self.status: int | None = None  # the exit code, or -N for signal N
        self.left_processes = False  # its background processes were killed when it exited
        self.journal = b""  # of its tracer
        self.failure: SpawnFailed | None = None
        self.signalled_before = False  # the supervisor received a stop signal before the start
        self._starter: trio.lowlevel.Task | None = None  # the task in `wait_started`
        self.finished = trio.Event()  # the whole group is gone

    async def wait_started(self) -> None:
        """Wait until the program has started or failed to. This takes milliseconds and cannot be cancelled."""
        if self.pid is None and not self.finished.is_set():
            self._starter = trio.lowlevel.current_task()
            await trio.lowlevel.wait_task_rescheduled(lambda _: trio.lowlevel.Abort.FAILED)

    def notify_started(self) -> None:
        """Wake the task in `wait_started`."""
        if self._starter is not None:
            trio.lowlevel.reschedule(self._starter)
            self._starter = None

    async def wait(self) -> int:
        """Wait until the whole group is gone, and return the program's exit code, or -N for signal N.

        Raises SupervisorLost, or any exception from the output callback.
        """
        if not self.finished.is_set():
            await self.finished.wait()
        if self._error is not None:
            raise self._error
        if self.status is None:
            raise SupervisorLost(self._link.crash_traceback)
        return self.status

    async def was_signalled(self, seconds: float) -> bool:
        """Return whether the supervisor received a stop signal since this program started.

        Waits up to `seconds`, because a service manager signals processes one at a time.
        """
        if self.signalled_before:
            return False
        with trio.move_on_after(seconds):
            await self._link.signalled.wait()
        return self._link.signalled.is_set()

    async def close(self, grace_seconds: float | None = None) -> None:
        """Terminate the group and wait for it. With a grace period, SIGTERM precedes SIGKILL.

        Call this in a shielded scope with a deadline. After the deadline, the supervisor finishes the job.
        """
        if not self.finished.is_set():
            grace_ms = int((grace_seconds or 0.0) * 1000)
            self._link.send("close", number=self.number, grace_ms=grace_ms, term=grace_seconds is not None)
        await self.finished.wait()

    def receive(self, stream: str, data: bytes) -> None:
        """Deliver output. If the callback raises, only this group is terminated."""
        if self._on_output is not None:
            try:
                self._on_output(stream, data)
            except Exception as error:
                self._on_output, self._error = None, error
                self._link.send("close", number=self.number, grace_ms=0, term=False)

    def kill(self) -> None:
        """Discard further output and kill the group directly, in case the supervisor did not respond to `close`."""
        self._on_output = None
        if self.pid is not None and not self.finished.is_set():
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.killpg(self.pid, signal.SIGKILL)


class _Connection:
    """A supervisor process and its socket."""

    def __init__(self, control: socket.socket, process: subprocess.Popen[bytes], nursery: trio.Nursery) -> None:
        self._control = control  # non-blocking
        self._process = process
        self._nursery = nursery
        self._unsent: deque[tuple[bytes | memoryview, Sequence[int]]] = deque()  # frames and their descriptors
        self.processes: dict[int, SupervisedProcess] = {}
        self._gone = trio.Event()
        self.signalled = trio.Event()  # the supervisor received a stop signal
        self.environment: Mapping[bytes, bytes] = {}  # as last sent
        self.lease: float | None = None  # as last sent
        self._closing = False
        self.crash_traceback = ""  # the traceback, if the supervisor crashed
        nursery.start_soon(self._receive)

    @property
    def dead(self) -> bool:
        return self._gone.is_set()

    @property
    def pid(self) -> int:
        return self._process.pid

    def send(self, name: str, descriptors: Sequence[int] = (), **fields: Any) -> None:
        """Queue a request. `descriptors` must stay open until the response. `_receive` handles a dead supervisor."""
        self._unsent.append((program.to_frame(marshal.dumps((name, fields))), descriptors))
        if len(self._unsent) == 1 and not self._flush():
            self._nursery.start_soon(self._send_rest)

    def _flush(self) -> bool:
        """Send as much as possible without blocking, and return whether the queue is empty."""
        try:
            while self._unsent:
                frame, descriptors = self._unsent[0]
                if descriptors:
                    rights = [(socket.SOL_SOCKET, socket.SCM_RIGHTS, array.array("i", descriptors))]
                    sent = self._control.sendmsg([frame], rights)
                else:
                    sent = self._control.send(frame)
                if sent < len(frame):
                    self._unsent[0] = (memoryview(frame)[sent:], ())
                else:
                    self._unsent.popleft()
        except BlockingIOError:
            return False
        except OSError:
            self._unsent.clear()
        return True

    async def _send_rest(self) -> None:
        with trio.CancelScope(shield=True), contextlib.suppress(*_DISCONNECT_ERRORS):
            while not self._flush():
                await trio.lowlevel.wait_writable(self._control)

    async def _receive(self) -> None:
        """Handle events until the supervisor exits. This is shielded, because cancelled steps depend on them."""
        received = bytearray()
        with trio.CancelScope(shield=True), contextlib.suppress(*_DISCONNECT_ERRORS):
            while True:
                await trio.lowlevel.wait_readable(self._control)
                data = self._control.recv(READ_BYTES)
                if not data:
                    break
                received += data
                for frame in program.take_frames(received):
                    name, fields = marshal.loads(frame)
                    getattr(self, f"_on_{name}")(**fields)
        self._on_disconnect()

    def _on_started(self, number: int, pid: int) -> None:
        process = self.processes[number]
        process.pid = pid
        process.notify_started()

    def _on_failed(self, number: int, stage: str, errno: int, reason: str) -> None:
        process = self.processes[number]
        process.failure = SpawnFailed(stage, errno, reason)
        self._forget(process)

    def _on_output(self, number: int, stream: str, data: bytes) -> None:
        self.processes[number].receive(stream, data)

    def _on_traced(self, number: int, journal: bytes) -> None:
        self.processes[number].journal = journal

    def _on_exited(self, number: int, status: int, left_processes: bool) -> None:
        process = self.processes[number]
        process.status = status
        process.left_processes = left_processes
        self._forget(process)

    def _on_stop_signal(self) -> None:
        self.signalled.set()
        stop_signals.record_signal()  # for Python steps

    def _on_crashed(self, traceback: str) -> None:
        self.crash_traceback = traceback

    def _on_disconnect(self) -> None:
        self._gone.set()
        trio.lowlevel.notify_closing(self._control)  # wake `_send_rest`
        self._control.close()
        self._process.kill()
        self._process.wait()
        if self.processes and not self._closing:
            self._kill_all()
        for process in list(self.processes.values()):
            self._forget(process)

    def _kill_all(self) -> None:
        """Make a best effort to kill a dead supervisor's processes, rescanning for those that were just starting."""
        for process in self.processes.values():
            process.kill()
        tags = {process.tag for process in self.processes.values()}
        for _ in range(SCANS):
            process_table.kill_below(tags)

    def _forget(self, process: SupervisedProcess) -> None:
        del self.processes[process.number]
        process.notify_started()
        process.finished.set()

    async def close(self) -> None:
        """Shut down the socket, which makes the supervisor kill all remaining processes and exit."""
        self._closing = True
        with contextlib.suppress(OSError):  # already dead
            self._control.shutdown(socket.SHUT_WR)
        try:
            await self._gone.wait()
        finally:
            self._process.kill()


class SupervisorClient:
    """A launcher of supervised processes. The supervisor is started on first use."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self._nursery = nursery
        self._link: _Connection | None = None
        self._numbers = itertools.count(1)
        self._lease: float | None = None
        self._root = f"{process_tag()}/{next(_ROOTS)}"
        self._token = trio.lowlevel.current_trio_token()
        self._watching = self._watch_sent = False  # whether `watch` was called, and sent to the supervisor
        self._closed = False
        self._to_sweep: list[str] = []  # tags of finished Python steps to sweep

    async def spawn(
        self,
        argv: Sequence[str],
        environment: Mapping[bytes, bytes],
        cwd: str | Path,
        files: Sequence[int] = (),
        *,
        added: Mapping[str, str] = NO_VARIABLES,
        on_output: OutputCallback | None = None,
        heartbeat: bool = False,
        roots: Sequence[str] = (),
        missing: bytes = b"",
        grace_seconds: float | None = None,
    ) -> SupervisedProcess:
        """Start a program in a new process group. This takes milliseconds and cannot be cancelled.

        `files` is empty, stdin alone, or all three standard streams. Input defaults to empty, and output to
        `on_output`. `added` extends `environment`, which is only sent when it changes. With `heartbeat`, the program
        also gets HEARTBEAT_FD, whose data arrives as the stream HEARTBEAT. With the `roots` of a project, it is traced.
        It is then terminated as by `close(grace_seconds)` if tracing would change its result, or before it uses a path
        in `missing` (see `Recorder`).

        Raises SpawnFailed, SupervisorLost, or OSError if the supervisor cannot be started.
        """
        number = next(self._numbers)
        tag = f"{self._root}/{number}"
        arguments, tagged = list(map(_encode, argv)), {**added, process_table.TAG: tag}
        variables = dict(zip(map(_encode, tagged), map(_encode, tagged.values()), strict=True))
        if sum(map(len, (*arguments, *variables, *variables.values()))) > program.MAX_START_BYTES:
            raise SpawnFailed("exec", errno.E2BIG)
        link = self._live_link()
        self._sync(link, environment)
        process = link.processes[number] = SupervisedProcess(link, number, tag, on_output)
        process.signalled_before = link.signalled.is_set()
        link.send(
            "spawn",
            files,
            number=number,
            argv=arguments,
            env=variables,
            cwd=_encode(str(cwd)),
            tag=tag,
            file_count=len(files),
            heartbeat=heartbeat,
            scope=(tuple(map(_encode, roots)), missing) if roots else None,
            grace_ms=int((grace_seconds or 0.0) * 1000),
        )
        await process.wait_started()
        if process.failure is not None:
            raise process.failure
        if process.pid is None:
            raise SupervisorLost(link.crash_traceback)
        return process

    def _sync(self, link: _Connection, environment: Mapping[bytes, bytes]) -> None:
        """Send the environment and the lease if they have changed."""
        if link.environment != environment:
            if sum(map(len, (*environment, *environment.values()))) > program.MAX_START_BYTES:
                raise SpawnFailed("exec", errno.E2BIG)
            link.environment = environment
            link.send("environment", variables=without_master_key(environment))
        if link.lease != self._lease:
            link.lease = self._lease
            link.send("lease", deadline=self._lease)

    def lease(self, until: float | None) -> None:
        """Set the CLOCK_BOOTTIME deadline at which all processes are killed, or remove it with None."""
        self._lease = until
        if self._link is not None and not self._link.dead:
            self._sync(self._link, self._link.environment)

    def new_tag(self) -> str:
        """Return a new tag for the subprocesses of a Python step. Thread-safe."""
        return f"{self._root}/{next(self._numbers)}"

    def watch(self) -> None:
        """Ensure that a supervisor will kill tagged subprocesses if Graft is killed. Thread-safe."""
        if not self._watching:
            with contextlib.suppress(trio.RunFinishedError):
                self._token.run_sync_soon(self._start_watching)

    def watch_fork(self, pid: int) -> None:
        """Do the same for a fork of this process, which has no tag. Call `watch` first. Thread-safe."""
        with contextlib.suppress(trio.RunFinishedError):
            self._token.run_sync_soon(self._send_fork, pid, start_time(pid))

    def _send_fork(self, pid: int, started: int) -> None:
        if started and self._link is not None and not self._link.dead:
            self._link.send("fork", pid=pid, started=started)

    def _start_watching(self) -> None:
        if not self._watching and not self._closed:
            self._watching = True
            with contextlib.suppress(OSError):
                self._live_link()

    def sweep(self, tag: str) -> None:
        """Schedule the cleanup of a finished Python step's daemons."""
        self._to_sweep.append(tag)
        if len(self._to_sweep) == 1 and not self._closed:
            self._nursery.start_soon(self._sweep)

    async def _sweep(self) -> None:
        """Send a single request for the steps that finish at about the same time."""
        await trio.sleep(SWEEP_SECONDS)
        tags, self._to_sweep = self._to_sweep, []
        if self._link is not None and not self._link.dead:
            self._link.send("sweep", tags=tags)

    @property
    def pid(self) -> int | None:
        """The PID of the supervisor, or None if it is not running."""
        return None if self._link is None or self._link.dead else self._link.pid

    def _live_link(self) -> _Connection:
        if self._link is None or self._link.dead:
            self._link = _start(self._root, self._nursery, self._watching)  # we may die before sending anything
            self._watch_sent = self._watching
        if self._watching and not self._watch_sent:
            self._watch_sent = True
            self._link.send("watch")
        return self._link

    async def close(self) -> None:
        self._closed = True
        link, self._link = self._link, None
        if link is not None:
            await link.close()


_OPTIONS = "-IS" if LINUX else "-P"  # only Linux can do without site-packages and PYTHON* variables
_RUN = "import sys; sys.path += sys.argv.pop(1), sys.argv.pop(1); import supervisor; supervisor.main()"
"""Importing the supervisor uses cached bytecode. Running it as a script would double its start-up time."""


def _start(root: str, nursery: trio.Nursery, watches: bool) -> _Connection:
    """Start a supervisor process. Raises OSError."""
    ours, theirs = socket.socketpair()
    with START_LOCK, theirs, contextlib.ExitStack() as failed:
        failed.enter_context(ours)
        options = _OPTIONS + "B" * sys.dont_write_bytecode
        parents = Path(program.__file__).parents
        arguments = (parents[0], parents[3], theirs.fileno(), os.getpid(), INHERITED_FILES_LIMIT, root, watches)
        process = subprocess.Popen(
            [sys.executable, options, "-c", _RUN, *map(str, arguments)],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            pass_fds=(theirs.fileno(),),
            start_new_session=True,
            cwd="/",
            # The tag lets a successor find it and its children.
            env=without_master_key(os.environb) | {os.fsencode(process_table.TAG): os.fsencode(process_tag())},
        )
        failed.pop_all()
    ours.setblocking(False)
    return _Connection(ours, process, nursery)


INHERITED_FILES_LIMIT = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
"""The soft open file limit at start-up. Steps keep this limit when Graft raises its own."""


@contextlib.asynccontextmanager
async def open_supervisor() -> AsyncIterator[SupervisorClient]:
    async with trio.open_nursery() as nursery:
        supervisor = SupervisorClient(nursery)
        try:
            yield supervisor
        finally:
            with trio.move_on_after(program.SHUTDOWN_SECONDS, shield=True):
                await supervisor.close()
            nursery.cancel_scope.cancel()
