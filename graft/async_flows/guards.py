"""Detection of the effects of a flow's function, which a replay would repeat.

An audit hook observes the calls themselves, so it does not matter which library makes them. Calls that raise no audit
event are observed by `graft.worker.python.connection_guards`. Reading files and clocks is left to the replay check and
the simulator. What an effect leads to is decided by the first of these rules that applies:

* It is ignored if an import, a log handler, the garbage collector or Graft itself has caused it.
* In an app, a send on a TCP connection is stopped, and parks the run. Failing it would undo its finished steps.
* While the coroutine is being unloaded, it is refused, because the run is only waiting. The exception is a coroutine
  that has had an effect before: its `finally` block may release a lock that its replay acquires again.
* It fails a flow that `is_guarded`, if it is in `_FORBIDDEN`.
* It fails a rehearsal (`graft.async_flows.rehearsal`), unless it changes only the function's own temporary files.
* It gets a warning. Such flows work in released versions, so they must continue to.

Python calls the hook for the events of all threads, including one for each call of `id`, and cannot remove it. So it is
installed only when a flow's function first runs, and it begins with one lookup in a set.

Python only warns of a coroutine that is never awaited. In a flow, that skips steps or makes a condition true.
"""

from __future__ import annotations

import asyncio
import os
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from functools import cache
from types import CoroutineType, FrameType
from typing import Any, Final, NoReturn

from graft.async_flows import interpreter
from graft.async_flows.exceptions import FlowError
from graft.async_flows.loop import IN_A_TASK, FlowLoop
from graft.async_flows.rehearsal import Rehearsal
from graft.async_flows.source_lines import project_line

USE_NETWORK: Final = "use the network"
_CHANGE_FILE: Final = "change a file"
_FORBIDDEN: Final = {
    **dict.fromkeys(
        (
            "socket.connect",
            "socket.bind",
            "socket.sendto",
            "socket.getaddrinfo",
            "socket.gethostbyname",
            "http.client.send",
        ),
        USE_NETWORK,
    ),
    **dict.fromkeys(("subprocess.Popen", "os.system", "os.exec", "os.fork", "os.posix_spawn"), "start a subprocess"),
    **dict.fromkeys(("graft.start_thread", "_thread.start_new_thread"), "start a thread"),
}
_TOLERATED: Final = {
    **dict.fromkeys(
        (
            "open",
            "os.chmod",
            "os.chown",
            "os.link",
            "os.mkdir",
            "os.remove",
            "os.removexattr",
            "os.rename",
            "os.rmdir",
            "os.setxattr",
            "os.symlink",
            "os.truncate",
            "os.utime",
        ),
        _CHANGE_FILE,
    ),
    **dict.fromkeys(("os.kill", "os.killpg"), "signal a process"),
    "_thread.start_joinable_thread": "start a thread",
}
_TEMPORARY: Final = ("tempfile.mkdtemp", "tempfile.mkstemp")
_WATCHED: Final = frozenset((*_FORBIDDEN, *_TOLERATED, *_TEMPORARY))
_WRITING_FLAGS: Final = os.O_WRONLY | os.O_RDWR | os.O_CREAT | os.O_TRUNC
_OUTPUT_DEVICES: Final = (os.devnull, "/dev/stdout", "/dev/stderr", "/dev/tty")

_WHY_PREVENTED: Final = f"{IN_A_TASK}: the change would be real, and each replay repeats it"

_LOGGING_MODULES: Final = ("logging", "loguru._handler")
_LOGS: Final = "graft.worker.logs."  # which opens the log, and starts a thread if something asks for its descriptor
# These replace `open` and `os.open`. They are in `_LOGS`, but act for their caller.
_OPEN_WRAPPERS: Final = ("_DuplicatingOpen.", "_without_terminal.")


class _Guarded(threading.local):
    """The state of the guards on one thread."""

    # The loop whose flow is running user code on this thread, or None if nothing is guarded.
    loop: FlowLoop | None = None
    # What to call when the innermost `guarding` block ends.
    callbacks: ExitStack | None = None


_thread: Final = _Guarded()


@cache
def _install() -> None:
    sys.addaudithook(_audit)
    interpreter.watch_collections()


@cache
def _intercept_unawaited() -> None:
    interpreter.intercept_unawaited(_report_unawaited)


def _report_unawaited(coroutine: CoroutineType[Any, Any, Any]) -> bool:
    """Pass a dropped coroutine to the flow that has created it. Return False if it may not be the running flow's."""
    loop = _thread.loop
    if loop is None or not loop.is_guarded or interpreter.is_collecting() or not coroutine.cr_origin:
        return False
    file, number, _ = coroutine.cr_origin[0]
    if line := project_line(file, number):
        loop.coroutine_dropped(coroutine.__name__, line)
    return True


def _audit(event: str, args: tuple[Any, ...]) -> None:
    if event in _WATCHED and _thread.loop is not None:
        _observe(_thread.loop, event, args)


def _observe(loop: FlowLoop, event: str, args: tuple[Any, ...]) -> None:
    if event in _TEMPORARY:
        if loop.rehearsal is not None:
            loop.rehearsal.add_temporary_path(args[0])
        return
    if _is_harmless(event, args) or _is_exempt(sys._getframe(1)):
        return
    is_forbidden = loop.is_guarded and event in _FORBIDDEN
    # The garbage collector may be removing a temporary file that some step has dropped.
    if not is_forbidden and interpreter.is_collecting():
        return
    action = _FORBIDDEN.get(event) or _TOLERATED[event]
    rehearsal = None if is_forbidden else loop.rehearsal
    if rehearsal is not None and not (action == _CHANGE_FILE and rehearsal.allows(event, args)):
        prevent_effect(action)
    _handle_effect(loop, action, is_forbidden=is_forbidden)


def _is_harmless(event: str, args: tuple[Any, ...]) -> bool:
    """Return whether an event only reads or prints, or asks whether a process exists."""
    if event == "open":
        file, _, flags = args
        return not flags & _WRITING_FLAGS or isinstance(file, int) or os.fsdecode(file) in _OUTPUT_DEVICES
    return event in ("os.kill", "os.killpg") and args[1] == 0


def _handle_effect(loop: FlowLoop, action: str, *, is_forbidden: bool) -> None:
    if loop.is_draining and not loop.has_effects:
        # A step that is awaited now raises the same. An `except Exception` would report it, or try again for ever.
        raise asyncio.CancelledError
    if is_forbidden:
        loop.refuse(f"an async flow cannot {action}", IN_A_TASK)
    if not loop.is_draining:
        loop.has_effects = True
        loop.warn_of_effect(action)


def prevent_effect(action: str) -> NoReturn:
    """End the rehearsal on this thread, before an effect that a worker would allow."""
    loop = _thread.loop
    assert loop is not None
    assert loop.rehearsal is not None
    if not loop.is_draining:
        try:
            loop.refuse(f"an async flow cannot {action} in a simulation, a test or a check", _WHY_PREVENTED)
        except FlowError as error:
            loop.rehearsal.prevented = loop.rehearsal.prevented or error.message
    # An `except Exception` would continue with the next change.
    raise asyncio.CancelledError


def report_connection_use(action: str, *, is_send: bool = False) -> None:
    """Handle an effect through a connection. The caller has checked `guards_connections`."""
    loop = _thread.loop
    assert loop is not None
    if is_send and not loop.is_guarded and loop.stops_sends():
        if not loop.is_draining:
            loop.park_for_send()
        # An `except Exception` would report it, or try again for ever.
        raise asyncio.CancelledError
    is_forbidden = loop.is_guarded and loop.history_version > 0
    if loop.rehearsal is not None and not is_forbidden:
        prevent_effect(action)
    _handle_effect(loop, action, is_forbidden=is_forbidden)


def current_rehearsal() -> Rehearsal | None:
    """Return the rehearsal whose function is running on this thread."""
    return None if _thread.loop is None else _thread.loop.rehearsal


def guards_connections() -> bool:
    """Return whether the caller is a flow's function, for which using even an open connection is an effect."""
    if _thread.loop is None:
        return False
    # The garbage collector may be closing a connection that some step has dropped.
    return not (interpreter.is_collecting() or _is_exempt(sys._getframe(1)))


def call_when_lifted(callback: Callable[[], None]) -> None:
    """Call `callback` once the flow's function on this thread is idle."""
    assert _thread.callbacks is not None
    _thread.callbacks.callback(callback)


def _is_exempt(frame: FrameType | None) -> bool:
    """Return whether an import, a log handler or the like is among the callers, up to the flow's loop."""
    while frame is not None and frame.f_code is not FlowLoop.run_once.__code__:
        code = frame.f_code
        module = frame.f_globals.get("__name__", "")
        if code.co_filename.startswith("<frozen importlib") or module in _LOGGING_MODULES:
            return True
        if module.startswith(_LOGS) and not code.co_qualname.startswith(_OPEN_WRAPPERS):
            return True
        if module == "tempfile" and code.co_name == "_get_default_tempdir":
            # The first `gettempdir` of a process tests the directory by writing to it.
            return True
        frame = frame.f_back
    return False


def guarding(loop: FlowLoop | None) -> AbstractContextManager[None]:
    """Apply the guards to this thread on behalf of a flow's loop, or with None, lift them."""
    if loop is not None:
        _install()
    elif _thread.loop is None:
        return nullcontext()
    return _switch_guards(loop)


@contextmanager
def _switch_guards(loop: FlowLoop | None) -> Iterator[None]:
    outer_loop = _thread.loop
    outer_callbacks = _thread.callbacks
    # With this setting of the thread, a coroutine has `cr_origin`: the line that has created it.
    depth = sys.get_coroutine_origin_tracking_depth()
    if loop is not None and loop.is_guarded:
        _intercept_unawaited()
        sys.set_coroutine_origin_tracking_depth(depth or 1)
    _thread.loop = loop
    try:
        with ExitStack() as callbacks:
            _thread.callbacks = callbacks
            if outer_loop is None and loop is not None and loop.rehearsal is not None:
                loop.rehearsal.databases.guard()
            yield
    finally:
        _thread.callbacks = outer_callbacks
        _thread.loop = outer_loop
        sys.set_coroutine_origin_tracking_depth(depth)
