"""The supervisor's tracers, and the start of a program under one. Like the supervisor, it is loaded by its file name.

A tracer is a fork of the supervisor, because it waits for all its tracees, and because its `stat` can hang. Forking
Python costs as much as a short command, so a tracer is reused. It takes another command only after the last process of
the previous one has exited, and starts it with a new `Recorder` and a new journal.

The program itself needs no fork of Python either. A seccomp filter belongs to a thread, so the supervisor has a
filtered thread that only calls `posix_spawn`. A tracer attaches to that thread, and moves on to its child.
"""

from __future__ import annotations

import _thread
import errno
import marshal
import os
import select
import signal
import socket
from _queue import SimpleQueue
from collections.abc import Callable
from contextlib import ExitStack, suppress
from typing import TYPE_CHECKING, Final, NamedTuple

from graft.platform import file_tracing

if TYPE_CHECKING or __package__:
    from graft.worker.processes.command_observer import Recorder
else:
    from command_observer import Recorder

_SPARE_TRACERS: Final = 16  # The items of a map start in bursts, between which most tracers are idle.
_MAX_REQUEST_BYTES: Final = 1 << 17
_NOT_ALLOWED: Final = (errno.ENOSYS, "this system does not allow tracing")

TraceScope = tuple[tuple[bytes, ...], bytes]
"""The `roots` and the `missing` paths of a `Recorder`."""


class Trace(NamedTuple):
    """The descriptors of a command's journal, and of the pipe on which its tracer asks for it to be terminated."""

    journal: int
    restarts: int

    def take_journal(self) -> bytes:
        with open(self.journal, "rb", 0):
            return os.pread(self.journal, os.fstat(self.journal).st_size, 0)


class TracerPool:
    """The tracers. Each sends a byte on its socket when it becomes idle, and exits when that socket is closed."""

    def __init__(self) -> None:
        """Raises OSError if this system allows no filter, and RuntimeError if it allows no thread."""
        self._launcher = _Launcher()
        self.sockets: dict[int, socket.socket] = {}  # by the pid of the tracer
        self._idle: list[int] = []

    def start(self, spawn: Callable[[], int], scope: TraceScope) -> tuple[int, Trace]:
        """Trace the program that `spawn` starts, and return its id. After an exception, it has not been executed."""
        self._poll()
        tracer = self._idle.pop() if self._idle else self._fork()
        with ExitStack() as on_failure:
            on_failure.callback(self._kill, tracer)  # It may still be attached to the launcher.
            file_tracing.allow_tracer(tracer)
            journal = file_tracing.open_memory_file()
            on_failure.callback(os.close, journal)
            reader, writer = os.pipe()
            on_failure.callback(os.close, reader)
            try:
                request = marshal.dumps((self._launcher.thread, *scope))
                socket.send_fds(self.sockets[tracer], [request], [journal, writer])
            finally:
                os.close(writer)
            if not os.read(reader, 1):  # The first byte means that it has attached.
                raise OSError(*_NOT_ALLOWED)
            pid = self._launcher.call(spawn)
            on_failure.pop_all()
        return pid, Trace(journal, reader)

    def trim(self) -> None:
        """End the idle tracers that a burst of commands has left."""
        self._poll()
        while len(self._idle) > _SPARE_TRACERS:
            self._forget(self._idle[0])

    def _poll(self) -> None:
        """Note which tracers have become idle, and forget those that have exited."""
        tracers = {control.fileno(): tracer for tracer, control in self.sockets.items()}
        poll = select.poll()
        for descriptor in tracers:
            poll.register(descriptor, select.POLLIN)
        for descriptor, events in poll.poll(0):
            if events == select.POLLIN and os.read(descriptor, 1):
                self._idle.append(tracers[descriptor])
            else:
                self._forget(tracers[descriptor])

    def _fork(self) -> int:
        ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        with theirs:
            if (pid := os.fork()) == 0:
                try:
                    _detach(theirs.fileno())
                    _serve(theirs)
                finally:
                    os._exit(0)
        self.sockets[pid] = ours
        return pid

    def _kill(self, tracer: int) -> None:
        self._forget(tracer)
        os.kill(tracer, signal.SIGKILL)
        os.waitpid(tracer, 0)

    def _forget(self, tracer: int) -> None:
        self.sockets.pop(tracer).close()
        if tracer in self._idle:
            self._idle.remove(tracer)


class _Launcher:
    """The filtered thread. It runs only while the main thread waits for it, so the supervisor needs no locks.

    It has no tracer once it has created a process, so any call that names a file would then fail. It never exits,
    because a program may have asked to die with its parent, which for Linux is this thread.
    """

    def __init__(self) -> None:
        file_tracing.compiled_filter()
        if (trial := os.fork()) == 0:  # A sandbox may kill a process for these calls.
            try:
                file_tracing.allow_tracer(os.getppid())
                os._exit(not file_tracing.install_filter())
            finally:
                os._exit(1)
        if os.waitpid(trial, 0)[1]:
            raise OSError(*_NOT_ALLOWED)
        self._jobs = SimpleQueue[Callable[[], int]]()
        self._results = SimpleQueue[int | Exception]()
        _thread.start_new_thread(self._serve, ())
        self.thread = self.call(self._prepare)

    def call(self, job: Callable[[], int]) -> int:
        self._jobs.put(job)
        result = self._results.get()
        if isinstance(result, Exception):
            raise result
        return result

    def _prepare(self) -> int:
        signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
        if not file_tracing.install_filter():
            raise OSError(*_NOT_ALLOWED)
        return _thread.get_native_id()

    def _serve(self) -> None:
        while True:
            try:
                self._results.put(self._jobs.get()())
            except Exception as error:
                self._results.put(error)


def _detach(kept: int) -> None:
    """Drop what this fork shares with the supervisor, such as the pipes of other steps."""
    signal.set_wakeup_fd(-1)
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    os.chdir("/")
    # On conda's Python, `closerange` makes a call for each number up to the limit, which can be a billion.
    for descriptor in set(map(int, os.listdir("/proc/self/fd"))) - {kept}:
        with suppress(OSError):  # The listing's own descriptor is already closed.
            os.close(descriptor)


def _serve(control: socket.socket) -> None:
    while _trace_next_command(control):
        control.send(b".")


def _trace_next_command(control: socket.socket) -> bool:
    """Return whether this tracer can take another."""
    request, descriptors, _, _ = socket.recv_fds(control, _MAX_REQUEST_BYTES, 2)
    if not request:
        return False
    launcher, roots, missing = marshal.loads(request)
    journal, restarts = descriptors
    leader = file_tracing.attach_to_next_child(launcher, lambda: os.write(restarts, b"+"))
    if not leader:
        return False
    recorder = Recorder(journal, restarts, roots, leader, missing)
    recorder.run()
    os.close(journal)
    os.close(restarts)
    return not recorder.has_spent_tracer
