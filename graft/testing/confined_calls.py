"""Calls from a test into a confined subprocess, which can call back.

A test runner outlives the simulation, so it is never confined. The subprocess is a new interpreter: a fork would
inherit the runner's real connections, the thread pools of native libraries without their threads, and a random hash
seed. It enters `confined_imports`, like the `graft sim` command.

The two processes take turns on one connection. The subprocess sends a `_Callback` and waits for its result, until it
sends a `_Returned` or a `_Raised`. It leads a session, so only the test process receives Ctrl-C, and then stops it.
"""

from __future__ import annotations

import os
import pickle
import signal
import subprocess
import sys
import traceback
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from multiprocessing.connection import Connection, Pipe
from typing import Any, Final

from attrs import frozen

from graft.errors import GraftError, UsageError
from graft.plan.sim_settings import Services
from graft.platform import LINUX
from graft.platform.launcher import start_python
from graft.platform.process_tree import signal_on_parent_death
from graft.platform.processes import signal_name
from graft.sim.full.imports import confined_imports
from graft.use_cases.simulation.driver import fixed_hash_seed

UNWIND_SECONDS: Final = 5.0  # for the simulator to exit by itself, before SIGHUP
CLEANUP_SECONDS: Final = 30.0  # for its supervisor to stop the servers and remove the files, before SIGKILL
POLL_SECONDS: Final = 0.5
_COMMAND: Final = f"import sys; sys.path[:] = sys.argv[2:]; from {__name__} import serve; serve(int(sys.argv[1]))"


@frozen
class _Callback:
    index: int
    arguments: tuple[Any, ...]


@frozen
class _Returned:
    value: Any


@frozen
class _Raised:
    error: Exception


def call_confined[T](function: Callable[..., T], callbacks: Sequence[Callable[..., Any]], services: Services) -> T:
    """Return `function(*callbacks)`, where the function runs in a confined subprocess, and the callbacks run here.

    An exception from a callback stops the subprocess, and propagates unchanged. Everything that passes between the
    processes must be picklable. The subprocess has servers for `services`.

    Raises:
        UsageError: If the subprocess exits unexpectedly, or its servers cannot start.
    """
    with _start_subprocess() as (process, connection):
        message = _exchange(process, connection, (function, len(callbacks), services))
        while isinstance(message, _Callback):
            message = _exchange(process, connection, callbacks[message.index](*message.arguments))
    if isinstance(message, _Raised):
        raise message.error
    value: T = message.value
    return value


@contextmanager
def _start_subprocess() -> Iterator[tuple[subprocess.Popen[bytes], Connection]]:
    ours, theirs = Pipe()
    flags = ["-B"] if sys.dont_write_bytecode else []
    with ours:
        with theirs:
            arguments = [*flags, "-c", _COMMAND, str(theirs.fileno()), *map(str, sys.path)]
            process = start_python(
                *arguments,
                stdin=subprocess.DEVNULL,
                pass_fds=[theirs.fileno()],
                env=os.environb | {b"PYTHONHASHSEED": fixed_hash_seed()},
                start_new_session=True,
            )
        try:
            yield process, ours
        finally:
            ours.close()
            _reap(process)


def _exchange(process: subprocess.Popen[bytes], connection: Connection, value: object) -> Any:
    """Send a value to the subprocess, and return its next message."""
    try:
        connection.send(value)
        # A program that a task has started may keep the connection open after the subprocess has exited.
        while process.poll() is None and not connection.poll(POLL_SECONDS):
            continue
        if connection.poll():
            return connection.recv()
    except EOFError, ConnectionError:
        pass
    except BaseException:  # Ctrl-C or a test's timeout, while the subprocess is busy
        process.send_signal(signal.SIGINT)
        raise
    status = process.wait()
    reason = f"exited with status {status}" if status >= 0 else f"was killed by {signal_name(-status)}"
    raise UsageError(
        f"the simulation's process {reason}",
        hint="see its standard error; a task may have called `os._exit`, or crashed in native code",
    )


def _reap(process: subprocess.Popen[bytes]) -> None:
    """Wait for the subprocess to exit, and kill whatever remains of its process group."""
    try:
        with suppress(subprocess.TimeoutExpired):
            process.wait(UNWIND_SECONDS)
        process.send_signal(signal.SIGHUP)
        with suppress(subprocess.TimeoutExpired):
            process.wait(CLEANUP_SECONDS)
    finally:
        with suppress(ProcessLookupError, PermissionError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()


def serve(descriptor: int) -> None:
    """Serve one call in the subprocess."""
    os.set_inheritable(descriptor, False)
    # A background job inherits that these signals are ignored.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    signal.signal(signal.SIGHUP, signal.SIG_DFL)
    if LINUX:  # Elsewhere, the next callback notices that the test process is gone.
        signal_on_parent_death(signal.SIGHUP, os.getppid())
    # These exceptions mean that the test process no longer waits for a result.
    with Connection(descriptor) as connection, suppress(KeyboardInterrupt, EOFError, ConnectionError):
        function, count, services = connection.recv()
        if connection.poll():  # The test process has exited, perhaps before this process asked for that signal.
            return
        callbacks = [partial(_call_back, connection, index) for index in range(count)]
        try:
            with confined_imports(owns_process=True, services=services):
                connection.send(_outcome(partial(function, *callbacks)))
        except GraftError as error:
            connection.send(_Raised(error))


def _call_back(connection: Connection, index: int, *arguments: Any) -> Any:
    try:
        connection.send(_Callback(index, arguments))
        return connection.recv()
    except EOFError, ConnectionError:
        raise KeyboardInterrupt from None


def _outcome(call: Callable[[], object]) -> _Returned | _Raised:
    try:
        return _Returned(call())
    except Exception as error:
        return _Raised(_portable(error))


def _portable(error: Exception) -> Exception:
    """Return an exception that the test process can unpickle without importing the user's code."""
    if isinstance(error, GraftError) or type(error) is AssertionError:
        return error
    portable = RuntimeError(f"{type(error).__name__}: {error}")
    if type(error).__module__ == "builtins":
        with suppress(Exception):
            portable = pickle.loads(pickle.dumps(error))
    portable.add_note(f"In the simulation's process:\n{''.join(traceback.format_exception(error))}")
    return portable
