"""The process that runs a simulated command, lists its changes to files, and can kill it before one of them.

It is a process of its own because it waits for all its tracees. It starts anew for each command, so it imports little.
A call at which the command is killed never takes effect. SIGTERM kills the command wherever it is.

On request, it also announces each access to a file, and waits for a reply. That pauses the command: the call has not
taken effect yet, and its other processes stop at their next one.
"""

from __future__ import annotations

import errno
import marshal
import os
import signal
import time
from contextlib import suppress
from typing import Final, NamedTuple

from graft.platform import file_tracing
from graft.platform.file_tracing import SYSTEM_CALLS, WRITE_CALLS, Location, SystemCall, Tracees

WRITING: Final = "writing to"
_COUNTED_WRITES: Final = (1, 2, 16, 256)  # Of a series of writes to one file, only these are crash points.
_OVERHEAD: Final = 3  # A command is allowed this multiple of the tracer's CPU time on top of its limit.
_ACTIONS: Final = ("open", "write", "patch", "rename", "link", "replace", "mkdir", "io_uring", "mount")
_CALLS: Final = (*(call for call in SYSTEM_CALLS.values() if call.action in _ACTIONS), *WRITE_CALLS.values())
_DELETIONS: Final = tuple(SYSTEM_CALLS[name] for name in ("unlink", "unlinkat", "rmdir"))


class Request(NamedTuple):
    """A command. Only its changes below `root` count, and it is killed before number `crash_at`, unless that is 0.

    Its first `accesses` to files are announced, except in the directories with the names `unshared`. If it `may_pause`,
    each says whether the command holds a lock.
    """

    argv: list[str]
    variables: dict[str, str]
    root: str
    crash_at: int
    timeout_seconds: float
    temporary: str
    unshared: frozenset[str]
    accesses: int
    may_pause: bool


class Report(NamedTuple):
    """The outcome of a command.

    Attributes:
        has_started: Whether it could be traced and executed. Otherwise it has done nothing.
        status: Its exit status, or None if it has timed out.
        changes: A verb and its object for each change, including the one at which it was killed.
        logs: The files that it has used as logs.
        is_complete: Whether all its calls could be interpreted.
    """

    has_started: bool
    status: int | None
    changes: list[tuple[str, str]]
    logs: set[str]
    is_complete: bool


def shared_name(path: str, root: str, temporary: str) -> str:
    """Return the name of a file or directory below the working directory or the temporary one, or else ""."""
    if f"{path}/".startswith(f"{root}/"):
        return os.path.relpath(path, root)
    return f"$TMPDIR{path.removeprefix(temporary)}" if path.startswith(f"{temporary}/") else ""


def main(requests: int, reports: int, replies: int) -> None:
    """Serve one request. The command inherits the standard streams and the working directory."""
    with open(requests, "rb") as stream:
        request = Request(*marshal.load(stream))
    os.set_inheritable(reports, False)
    os.set_inheritable(replies, False)
    _Tracer(request, reports, replies).run()
    os._exit(0)


def _start(request: Request) -> tuple[int, int]:
    """Fork the command. Return its id, and a pipe that gets a byte if it cannot be traced or executed."""
    attached, announce_attached = os.pipe()
    failed, announce_failed = os.pipe()
    if pid := os.fork():
        os.close(announce_failed)
        os.write(announce_attached, b"+" if file_tracing.attach(pid) else b"-")
        return pid, failed
    try:
        os.close(announce_attached)
        os.setsid()
        for ignored_by_python in (signal.SIGPIPE, signal.SIGXFSZ):
            signal.signal(ignored_by_python, signal.SIG_DFL)
        if os.read(attached, 1) == b"+" and file_tracing.install_filter(_CALLS):
            os.execvpe(request.argv[0], request.argv, request.variables)
    finally:
        os.write(announce_failed, b"!")
        os._exit(1)


class _Tracer:
    def __init__(self, request: Request, reports: int, replies: int) -> None:
        self._request = request
        self._reports = reports
        self._replies = replies
        self._accesses_left = request.accesses
        self._tracees = Tracees()
        self._changes: list[tuple[str, str]] = []
        self._writes: dict[str, int] = {}  # the length of the current series, by file
        self._appended = set[str]()
        self._logs = set[str]()
        self._status: int | None = None
        self._is_complete = True
        self._has_timed_out = False
        self._has_reported = False
        self._deadline = time.monotonic() + request.timeout_seconds
        self._leader, self._failed = _start(request)

    def run(self) -> None:
        signal.signal(signal.SIGTERM, self._kill)
        signal.signal(signal.SIGALRM, self._check_deadline)
        signal.setitimer(signal.ITIMER_REAL, self._request.timeout_seconds, 0.1)
        for call in self._tracees.calls(_CALLS, self._note_exit):
            try:
                if not self._has_reported and (change := self._interpret(call)):
                    self._changes.append(change)
                    if len(self._changes) == self._request.crash_at:
                        self._kill()
            except OSError as error:
                # With these errors, the thread has died or its call is about to fail.
                self._is_complete &= error.errno in (errno.ENOENT, errno.ESRCH, errno.EFAULT)
        # A killed command is reported only now, when all its locks have been released.
        if not self._has_reported:
            self._report()

    def _check_deadline(self, *_: object) -> None:
        allowance = _OVERHEAD * min(time.process_time(), self._request.timeout_seconds)
        if not self._tracees.is_killed and time.monotonic() > self._deadline + allowance:
            self._has_timed_out = True
            self._kill()

    def _kill(self, *_: object) -> None:
        self._kill_group()  # This is atomic, so no reader of a pipe acts on the death of its writer.
        self._tracees.kill()

    def _kill_group(self) -> None:
        signal.setitimer(signal.ITIMER_REAL, 0)
        with suppress(OSError):
            os.killpg(self._leader, signal.SIGKILL)

    def _note_exit(self, thread: int, status: int) -> None:
        if thread == self._leader:
            self._status = os.waitstatus_to_exitcode(status)
            if not self._tracees.is_killed:  # A daemon may outlive the command, and still needs its tracer.
                self._kill_group()
                self._report()

    def _report(self) -> None:
        self._has_reported = True
        status = None if self._has_timed_out else self._status
        report = Report(not os.read(self._failed, 1), status, self._changes, self._logs, self._is_complete)
        with open(self._reports, "wb") as stream:
            marshal.dump(tuple(report), stream)

    def _interpret(self, call: SystemCall) -> tuple[str, str] | None:
        """Return the change that a call is about to make, if it is a crash point."""
        if call.action in ("io_uring", "mount", "foreign"):
            self._is_complete = False
            return None
        flags = os.O_CREAT | os.O_TRUNC if call.action == "write" else self._tracees.flags(call)
        is_read = call.action == "open" and not flags & (os.O_ACCMODE | os.O_CREAT)
        if is_read and not self._accesses_left:
            return None
        path = self._path(call.path)
        if is_read:
            self._announce("reads", path)
            return None
        if call.action == "rename":
            self._announce("moves", self._path(call.source))
            self._announce("replaces", path)
        elif call.action in ("open", "write"):
            # SQLite opens its database for writing, whatever the statement.
            self._announce("opens" if flags & os.O_TRUNC or not flags & os.O_RDWR else "reads", path)
        elif call in _DELETIONS:
            self._announce("deletes", path)
        elif call.action not in ("data", "patch") and not os.path.lexists(path):
            self._announce("creates", path)
        elif call.action == "data" and self._writes.get(self._name(path), 0) + 1 in _COUNTED_WRITES:
            self._announce("writes to", path)
        return self._change(call, path, flags)

    def _announce(self, verb: str, path: str) -> None:
        name = self._accesses_left and shared_name(path, self._request.root, self._request.temporary)
        if name and self._request.unshared.isdisjoint(name.split("/")):
            self._accesses_left -= 1
            is_locked = self._request.may_pause and self._tracees.hold_lock()
            os.write(self._reports, marshal.dumps((verb, name, is_locked)))
            os.read(self._replies, 1)

    def _change(self, call: SystemCall, path: str, flags: int) -> tuple[str, str] | None:
        name = self._name(path)
        if call.action == "rename":
            source = self._name(self._path(call.source))
            return ("renaming", f"{source or 'a file'} to {name or 'another directory'}") if source or name else None
        if not name:
            return None
        if call.action in ("open", "write"):
            return self._open(path, name, flags)
        if call.action in ("data", "patch"):
            return self._write(path, name)
        if call in _DELETIONS:
            return ("deleting", name) if os.path.lexists(path) else None
        return None if os.path.lexists(path) else ("creating", name)

    def _open(self, path: str, name: str, flags: int) -> tuple[str, str] | None:
        if flags & os.O_APPEND:
            self._appended.add(name)
        if flags & os.O_TRUNC or self._changes[-1:] != [(WRITING, name)]:
            self._writes.pop(name, None)
        if not os.path.exists(path):
            return ("creating", name) if flags & os.O_CREAT else None
        is_emptied = flags & os.O_TRUNC and not flags & os.O_EXCL and os.path.isfile(path)
        return ("truncating", name) if is_emptied else None

    def _write(self, path: str, name: str) -> tuple[str, str] | None:
        self._writes[name] = self._writes.get(name, 0) + 1
        if self._writes[name] not in _COUNTED_WRITES or not os.path.isfile(path):
            return None
        with suppress(OSError):  # Standard error may be closed.
            if name in self._appended and (name.endswith(".log") or os.fsdecode(self._tracees.open_file(2)) == path):
                self._logs.add(name)
        return WRITING, name

    def _path(self, location: Location) -> str:
        path = os.fsdecode(self._tracees.absolute(location, self._tracees.name(location)))
        if location[1] is None:
            return path
        directory, name = os.path.split(path.rstrip("/"))
        return os.path.join(os.path.realpath(directory), name)

    def _name(self, path: str) -> str:
        """Return a path relative to the root, or "" if changes to it do not count."""
        prefix = f"{self._request.root}/"
        return path.removeprefix(prefix) if path.startswith(prefix) and "__pycache__" not in path else ""
