"""Inspection of user modules in a child process, since they may hang, exit or print on import.

The child is a fork, which takes a few milliseconds rather than 150 for a new interpreter. It is reused for all targets
of a flow, so each module is imported once. After a timeout it is killed and replaced. Outside Linux, system
libraries are not safe to use after a fork, so the child is a new interpreter.
So is the child for a flow with its own environment, which may have another version of Python.
"""

from __future__ import annotations

import contextlib
import os
import pickle
import select
import signal
import socket
import sys
import time
import warnings
from collections.abc import Callable, Mapping
from types import TracebackType
from typing import Any, NoReturn

from graft.plan.signature import Signature
from graft.platform import LINUX
from graft.usercode.importer import TargetProblem
from graft.usercode.signatures import signature

IMPORT_SECONDS = 120.0
MAX_SECONDS = 1e6  # `select` rejects an infinite timeout
POLL_SECONDS = 0.005
TIMEOUT_VARIABLE = "GRAFT_IMPORT_SECONDS"

Response = Signature | tuple[str, str, str]  # message, type and hint of a TargetProblem


class ForkedResolver:
    """A `SignatureResolver` that imports targets in a child process. Use it as a context manager."""

    def __init__(
        self, seconds: float | None = None, interpreter: str = "", variables: Mapping[bytes, bytes] = os.environb
    ) -> None:
        self._interpreter, self._variables = interpreter, variables
        self.seconds = configured_timeout(IMPORT_SECONDS) if seconds is None else seconds
        self._pid = 0
        self._channel: socket.socket | None = None
        self._failures: dict[tuple[str, str], TargetProblem] = {}

    def __enter__(self) -> ForkedResolver:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._stop()

    def __call__(self, target: str, base: str) -> Signature:
        """Return a target's signature. Raises LookupError if it is missing, or its import fails or times out."""
        module = (base, target.partition(":")[0])
        if module in self._failures:
            raise self._failures[module]
        try:
            response = self.call(
                _inspect, target, base, description=f"importing module `{module[1]}` (required by `{target}`)"
            )
        except TargetProblem as error:
            self._failures[module] = error
            raise
        if isinstance(response, tuple):
            message, type, hint = response
            raise TargetProblem(message, type=type, hint=hint)
        return response

    def call[T](self, function: Callable[..., T], *arguments: Any, description: str, extra_seconds: float = 0.0) -> T:
        """Call a module-level function in the child and return its result. Arguments and result must be picklable.

        Raises TargetProblem, mentioning `description`, if the child exits or exceeds the timeout plus `extra_seconds`.
        """
        channel = self._start() if self._channel is None else self._channel
        channel.sendall(pickle.dumps((function, arguments)))
        deadline = time.monotonic() + self.seconds + extra_seconds
        data = b""
        while not data.endswith(pickle.STOP) or not _is_complete(data):
            ready, _, _ = select.select([channel], [], [], max(0.0, deadline - time.monotonic()))
            chunk = b""
            with contextlib.suppress(ConnectionResetError):  # it exited before reading the request
                chunk = channel.recv(1 << 16) if ready else b""
            if not chunk:
                status = self._stop(deadline if ready else 0.0)
                if ready:
                    message = f"{description} terminated the process: {_describe_status(status)}"
                    raise TargetProblem(message, type="python.SystemExit", hint="a module must not exit on import")
                message = f"{description} took more than {self.seconds:g} s"
                hint = f"move import-time work into the function, or raise the limit with {TIMEOUT_VARIABLE}"
                raise TargetProblem(message, type="timeout", hint=hint)
            data += chunk
        response: T = pickle.loads(data)
        return response

    def _start(self) -> socket.socket:
        ours, theirs = socket.socketpair()
        for stream in (sys.stdout, sys.stderr):
            with contextlib.suppress(OSError, ValueError, AttributeError):
                stream.flush()  # otherwise the child would write it again
        with warnings.catch_warnings():
            warnings.simplefilter("ignore", DeprecationWarning)  # forking is safe: the child uses no threads
            self._pid = (
                os.fork() if LINUX and not self._interpreter else _spawn(theirs, self._interpreter, self._variables)
            )
        if self._pid == 0:
            ours.close()
            _serve(theirs)
        theirs.close()
        self._channel = ours
        return ours

    def _stop(self, deadline: float = 0.0) -> int:
        """Wait until `deadline` for the child to exit, kill it if necessary, and return its wait status."""
        if self._channel is None:
            return 0
        self._channel.close()
        self._channel = None
        while True:
            exited, status = os.waitpid(self._pid, os.WNOHANG)
            if exited:
                return status
            if time.monotonic() >= deadline:
                os.kill(self._pid, signal.SIGKILL)
                return os.waitpid(self._pid, 0)[1]
            time.sleep(POLL_SECONDS)


def _spawn(channel: socket.socket, interpreter: str, variables: Mapping[bytes, bytes]) -> int:
    """Start `interpreter`, or else this one with its import path, to serve `channel`, and return its process id."""
    code = (
        f"import sys; sys.path[:] = sys.argv[1:] or sys.path; import os, socket; from {__name__} import _serve; "
        "_serve(socket.socket(fileno=os.dup(0)))"
    )
    arguments = ["-BPc" if sys.dont_write_bytecode else "-Pc", code]
    command = [interpreter, *arguments] if interpreter else [sys.executable, *arguments, *sys.path]
    return os.posix_spawn(command[0], command, variables, file_actions=[(os.POSIX_SPAWN_DUP2, channel.fileno(), 0)])


def _serve(channel: socket.socket) -> NoReturn:
    """Serve calls in the child until the socket closes, redirecting stdout to stderr."""
    try:
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGALRM):
            signal.signal(number, signal.SIG_DFL)
        null = os.open(os.devnull, os.O_RDONLY)
        os.dup2(null, 0)
        os.dup2(2, 1)
        sys.stdout = sys.stderr
        requests = channel.makefile("rb")
        while requests.peek(1):
            function, arguments = pickle.load(requests)
            channel.sendall(pickle.dumps(function(*arguments)))
    finally:
        with contextlib.suppress(Exception):
            sys.stderr.flush()
        os._exit(0)


def _inspect(target: str, base: str) -> Response:
    try:
        return signature(target, base)
    except TargetProblem as error:
        return error.message, error.type, error.hint


def _is_complete(data: bytes) -> bool:
    try:
        pickle.loads(data)
    except pickle.UnpicklingError, EOFError:
        return False
    return True


def _describe_status(status: int) -> str:
    code = os.waitstatus_to_exitcode(status)
    return f"exit code {code}" if code >= 0 else signal.Signals(-code).name


def configured_timeout(default: float) -> float:
    """Return the seconds that `TIMEOUT_VARIABLE` allows, or `default`."""
    try:
        return min(MAX_SECONDS, float(os.environ.get(TIMEOUT_VARIABLE, "")))
    except ValueError:
        return default
