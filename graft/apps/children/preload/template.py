"""The template: a fork of the worker from just after its import, which does nothing but fork children.

The worker itself cannot do that later, when it has threads and a lifespan. A template that imported the app by itself
could be restarted, but the app would then be in memory twice.

    worker ── template ─┬─ reaper ── child
                        └─ reaper ── child

Each child has a *reaper*, which does for it what the process supervisor does for a new interpreter. The supervisor
finds a process's daemons by a variable of its initial environment, which is the same in all forks. A reaper adopts
them instead. It sends the child's pid over a *control* socket. Once the child has exited, or the worker has closed that
socket or died, it kills all its descendants, and sends the exit status. So running tasks do not need the template.

The template and the reapers block all signals, and are not in the worker's process group.
"""

from __future__ import annotations

import itertools
import os
import select
import signal
import socket
import traceback
from collections.abc import Callable
from contextlib import ExitStack, suppress
from functools import partial
from typing import Final, NoReturn

import trio

from graft.apps.children.messages import StartFailed
from graft.apps.children.preload.leftovers import fork_quietly
from graft.errors import GraftError
from graft.platform.process_tree import kill_children, signal_on_parent_death
from graft.platform.processes import become_subreaper, watch_exit
from graft.worker.hosts import wire
from graft.worker.processes.process_table import process_tag

MESSAGE_BYTES: Final = 1 << 16

RunChild = Callable[[socket.socket, str], NoReturn]
"""The code of a child, which gets its socket and its tag."""


# The worker's side


class ForkedProcess:
    """A forked child, with the methods of `SupervisedProcess` that `Child` uses."""

    def __init__(self, control: socket.socket, tag: str) -> None:
        self.tag = tag
        self.status: int | None = None
        self.finished = trio.Event()
        self._control = control
        self._pid: int | None = None

    async def wait(self) -> None:
        while not self.finished.is_set():
            await trio.lowlevel.wait_readable(self._control)
            message = b""
            with suppress(ConnectionError):
                message = self._control.recv(MESSAGE_BYTES)
            if message and self._pid is None:
                self._pid = int(message)
                continue
            if message:
                self.status = int(message)
            self.kill()

    async def close(self) -> None:
        with suppress(OSError):
            self._control.shutdown(socket.SHUT_WR)
        await self.wait()

    def kill(self) -> None:
        """Stop listening to the reaper. If it has not reported the exit, kill the child's group in its place."""
        if self._pid is not None and self.status is None and not self.finished.is_set():
            with suppress(ProcessLookupError, PermissionError):
                os.killpg(self._pid, signal.SIGKILL)
        self._control.close()
        self.finished.set()


class Template:
    """The worker's handle on the template. Create it in the main thread, while there is no other. Raises OSError."""

    def __init__(self, run_child: RunChild) -> None:
        self._numbers = itertools.count(1)
        self._requests, theirs = _message_pair()
        worker = os.getpid()
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
        try:
            self._pid = fork_quietly()
            if self._pid == 0:
                self._requests.close()
                _exit_after(lambda: _serve_requests(theirs, worker, run_child))
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)
            theirs.close()

    def fork(self, channel: socket.socket) -> ForkedProcess:
        """Request a child that serves `channel`. Raises OSError, or GraftError if the template is gone."""
        tag = f"{process_tag()}/fork-{next(self._numbers)}"
        ours, theirs = _message_pair()
        with ExitStack() as on_failure, theirs:
            on_failure.enter_context(ours)
            try:
                socket.send_fds(self._requests, [os.fsencode(tag)], [channel.fileno(), theirs.fileno()])
            except ConnectionError:
                message = "cannot start a process for tasks: the template process of --preload was killed"
                raise GraftError(message, hint="restart the worker, and check whether it ran out of memory") from None
            on_failure.pop_all()
        return ForkedProcess(ours, tag)

    def close(self) -> None:
        """Make the template exit, and wait for it."""
        with self._requests, suppress(OSError):  # The app may have reaped it.
            if os.waitpid(self._pid, os.WNOHANG)[0] == 0:
                os.kill(self._pid, signal.SIGKILL)
                os.waitpid(self._pid, 0)


def _message_pair() -> tuple[socket.socket, socket.socket]:
    pair = socket.socketpair(type=socket.SOCK_SEQPACKET)
    for end in pair:
        end.setblocking(True)  # The app may have set a default timeout.
    return pair


# The template's side


def _exit_after(function: Callable[[], None]) -> NoReturn:
    """Run the code of a fork, which must never return into that of the worker."""
    try:
        function()
        os._exit(0)
    except Exception:
        traceback.print_exc()
    finally:
        os._exit(1)


def _serve_requests(requests: socket.socket, worker: int, run_child: RunChild) -> None:
    signal_on_parent_death(signal.SIGKILL, worker)
    os.setsid()
    with open(os.devnull, "rb") as null:
        os.dup2(null.fileno(), 0)
    # An inline step's fork of the worker would keep the control sockets open.
    worker_exit = watch_exit(worker)
    while True:
        tag, descriptors, _, _ = socket.recv_fds(requests, MESSAGE_BYTES, 2)
        if not tag:
            return
        with _open_socket(descriptors[0]) as channel, _open_socket(descriptors[1]) as control:
            _reap_exited()
            if _try_fork(channel) == 0:
                requests.close()
                _exit_after(partial(_be_reaper, channel, control, worker_exit, os.fsdecode(tag), run_child))


def _open_socket(descriptor: int) -> socket.socket:
    opened = socket.socket(fileno=descriptor)
    opened.set_inheritable(False)
    opened.setblocking(True)
    return opened


def _try_fork(channel: socket.socket) -> int | None:
    """Fork, or tell the worker why its child does not start."""
    try:
        return fork_quietly()
    except OSError as error:
        with suppress(OSError):
            channel.sendall(wire.frame(StartFailed(f"cannot fork: {error.strerror}")))
        return None


def _reap_exited() -> dict[int, int]:
    """Return the exit codes, by pid, of the children that have exited."""
    codes = {}
    with suppress(ChildProcessError):
        while (exited := os.waitpid(-1, os.WNOHANG))[0]:
            codes[exited[0]] = os.waitstatus_to_exitcode(exited[1])
    return codes


def _be_reaper(
    channel: socket.socket, control: socket.socket, worker_exit: int | None, tag: str, run_child: RunChild
) -> None:
    reaper = os.getpid()
    become_subreaper()
    app_handler = signal.signal(signal.SIGCHLD, lambda number, frame: None)
    child = _try_fork(channel)
    if child is None:
        return
    if child == 0:
        signal_on_parent_death(signal.SIGKILL, reaper)
        os.setsid()
        signal.signal(signal.SIGCHLD, signal.SIG_DFL if app_handler is None else app_handler)
        control.close()
        run_child(channel, tag)
    channel.close()
    try:
        with suppress(OSError):  # The worker is gone, which the wait will notice.
            control.send(b"%d" % child)
        status = _wait_for_exit(child, [control.fileno()] if worker_exit is None else [control.fileno(), worker_exit])
    finally:
        kill_children()
    with suppress(OSError):
        control.send(b"%d" % status)


def _wait_for_exit(child: int, kill_requests: list[int]) -> int:
    """Return a child's exit code, or -N for signal N. Kill it once one of the descriptors is readable."""
    reader, writer = os.pipe()
    os.set_blocking(writer, False)
    signal.set_wakeup_fd(writer, warn_on_full_buffer=False)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGCHLD])
    poll = select.poll()
    for descriptor in (reader, *kill_requests):
        poll.register(descriptor, select.POLLIN)
    while (status := _reap_exited().get(child)) is None:
        if any(descriptor != reader for descriptor, _ in poll.poll()):
            os.kill(child, signal.SIGKILL)
            return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
        os.read(reader, MESSAGE_BYTES)
    return status
