"""A fork whose whole process tree ends with it and with its parent, even after SIGKILL (Linux only).

`PR_SET_PDEATHSIG` reaches only a direct child, and a killed process cannot clean up. So a small *reaper* process sits
between the parent and the child. It adopts orphans, and kills all its descendants as soon as either of the two has
ended. If the reaper itself is killed, the parent does that.

All three stay in one process group, so that the terminal and job control work as for a single process. A signal for the
group, such as Ctrl-C, therefore reaches the child directly, and must not be forwarded as well. The reaper can tell,
because it then has the same signal pending.
"""

from __future__ import annotations

import ctypes
import os
import resource
import signal
import sys
from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from typing import Final, NoReturn

from graft.platform.processes import become_subreaper, parent_of, processes

FORWARDED: Final = (signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGTERM)
_PR_SET_PDEATHSIG: Final = 1


class ProcessTree:
    """The parent's handle on the reaper and its descendants."""

    def __init__(self, reaper: int, earlier_children: Collection[int]) -> None:
        self.reaper = reaper
        self._earlier_children = earlier_children
        self._status: int | None = None

    def __contains__(self, pid: int) -> bool:
        """Return whether a process or thread is the child or was started by it, however indirectly."""
        return pid != self.reaper and self.reaper in lineage(pid)

    def forward_signals(self) -> None:
        """Forward signals until the child has ended, and ignore them afterwards."""
        for number in FORWARDED:
            signal.signal(number, self._forward)

    def wait(self) -> int:
        """Wait until the child has ended, and return its wait status."""
        # A blocking `waitpid` would miss a signal that arrives just before the call, or in another thread.
        reader, writer = os.pipe()
        os.set_blocking(writer, False)
        earlier = signal.set_wakeup_fd(writer, warn_on_full_buffer=False)
        try:
            signal.signal(signal.SIGCHLD, lambda number, frame: None)
            while not (ended := os.waitpid(self.reaper, os.WNOHANG))[0]:
                os.read(reader, 1)
        finally:
            signal.set_wakeup_fd(earlier)
            os.close(reader)
            os.close(writer)
        self._status = ended[1]
        return self._status

    def close(self) -> None:
        """Kill whatever is left of the tree. Stop this process's other new children first."""
        if self._status is None or os.WIFSIGNALED(self._status):
            kill_children(spared=self._earlier_children)

    def _forward(self, number: int, frame: object) -> None:
        if self._status is None:
            with suppress(ProcessLookupError):
                os.kill(self.reaper, signal.SIGRTMIN + number)


def fork_tree(on_parent_death: Callable[[], None]) -> ProcessTree | None:
    """Fork from the main thread. Return the tree in the parent, and None in the child. Raises OSError.

    The reaper calls `on_parent_death` if the parent was killed, once the rest of the tree is gone.
    """
    parent = os.getpid()
    earlier_children = _children()  # a shell's process substitution, for example
    for stream in filter(None, (sys.stdout, sys.stderr)):
        stream.flush()
    become_subreaper()
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)  # if it is ignored, there is no status to wait for
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    try:
        if reaper := os.fork():
            return ProcessTree(reaper, earlier_children)
        reaper = os.getpid()
        become_subreaper()
        signal_on_parent_death(signal.SIGCHLD, parent)
        if child := os.fork():
            os.closerange(3, os.sysconf("SC_OPEN_MAX"))  # the other two must see each other's end of a pipe close
            _reap(parent, child, on_parent_death)
        signal_on_parent_death(signal.SIGKILL, reaper)
        return None
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def lineage(pid: int) -> Iterator[int]:
    """Yield a thread or process, the process that it belongs to, and its ancestors. Yield nothing if it is gone."""
    with suppress(OSError):
        with open(f"/proc/{pid}/status", "rb") as status:
            process = int(status.read().partition(b"\nTgid:")[2].split()[0])
        if process != pid:
            yield pid
        while process:
            yield process
            process = parent_of(process)


def exit_like(status: int) -> NoReturn:
    """End this process at once, with the exit code or the signal of a wait status."""
    if not os.WIFSIGNALED(status):
        os._exit(os.WEXITSTATUS(status))
    number = os.WTERMSIG(status)
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))  # it would replace the child's core dump
    with suppress(OSError):  # SIGKILL has no handler
        signal.signal(number, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, [number])
    signal.raise_signal(number)
    os._exit(128 + number)  # the first process of a container is immune to its own signals


def _reap(parent: int, child: int, on_parent_death: Callable[[], None]) -> NoReturn:
    """Be the reaper. All signals are blocked."""
    requests = {signal.SIGRTMIN + number: number for number in FORWARDED}
    status: int | None = None
    try:
        while status is None and os.getppid() == parent:
            number = requests.get(signal.sigwaitinfo([signal.SIGCHLD, *requests]).si_signo)
            if number is not None and signal.sigtimedwait([number], 0) is None:
                os.kill(child, number)
            while status is None and (ended := os.waitpid(-1, os.WNOHANG))[0]:
                if ended[0] == child:
                    status = ended[1]
        kill_children()
        if os.getppid() != parent:
            on_parent_death()
    finally:
        exit_like(signal.SIGKILL if status is None else status)


def kill_children(spared: Collection[int] = ()) -> None:
    """Kill all descendants of a subreaper, which inherits the children of each process that it kills."""
    while children := _children().difference(spared):
        for pid in children:
            os.kill(pid, signal.SIGKILL)
        for pid in children:
            os.waitpid(pid, 0)


def _children() -> set[int]:
    own = os.getpid()
    return {pid for pid, parent, _ in processes(zombies=True) if parent == own}


def signal_on_parent_death(number: int, parent: int) -> None:
    """Have this process receive a signal when the thread that started it ends. `parent` is that thread's process."""
    ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, ctypes.c_ulong(number))
    if os.getppid() != parent:
        signal.raise_signal(number)
