"""Refusal of what a flow's function cannot do, because a replay would do it again or differently.

An audit hook observes the calls themselves, so it does not matter which library makes them. Imports and log handlers
are exempt: neither affects the flow's result. Files and clocks are left to the replay check and the simulator.
Calls that raise no audit event are guarded by `graft.worker.python.connection_guards`.

Python only warns of a coroutine that is never awaited. In a flow, that skips steps or makes a condition true.
"""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from functools import cache
from types import CoroutineType, FrameType
from typing import Any, Final, NoReturn

from graft.async_flows import interpreter
from graft.async_flows.loop import IN_A_TASK, FlowLoop
from graft.async_flows.source_lines import project_line

USE_NETWORK: Final = "use the network"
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
_LOGS: Final = "graft.worker.logs."  # which starts a thread when something asks for the descriptor of the output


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
    interpreter.intercept_unawaited(_report_unawaited)


def _report_unawaited(coroutine: CoroutineType[Any, Any, Any]) -> bool:
    """Pass a dropped coroutine to the flow that has created it. Return False if it may not be the running flow's."""
    loop = _thread.loop
    if loop is None or interpreter.is_collecting() or not coroutine.cr_origin:
        return False
    file, number, _ = coroutine.cr_origin[0]
    if line := project_line(file, number):
        loop.coroutine_dropped(coroutine.__name__, line)
    return True


def _audit(event: str, args: tuple[object, ...]) -> None:
    if event in _FORBIDDEN and _thread.loop is not None and not _is_exempt(sys._getframe(1)):
        refuse(_FORBIDDEN[event])


def refuse(action: str) -> NoReturn:
    """Fail the flow whose function is running on this thread."""
    assert _thread.loop is not None
    _thread.loop.refuse(f"an async flow cannot {action}", IN_A_TASK)


def guards_connections() -> bool:
    """Return whether the caller is a flow's function that must not use connections, not even open ones."""
    loop = _thread.loop
    if loop is None or loop.history_version == 0:
        return False
    # The garbage collector may be closing a connection that some step has dropped.
    return not (interpreter.is_collecting() or _is_exempt(sys._getframe(1)))


def call_when_lifted(callback: Callable[[], None]) -> None:
    """Call `callback` once the flow's function on this thread is idle."""
    assert _thread.callbacks is not None
    _thread.callbacks.callback(callback)


def _is_exempt(frame: FrameType | None) -> bool:
    """Return whether an import or a log handler is among the callers, up to the flow's loop."""
    while frame is not None and frame.f_code is not FlowLoop.run_once.__code__:
        module = frame.f_globals.get("__name__", "")
        if frame.f_code.co_filename.startswith("<frozen importlib") or module == "logging" or module.startswith(_LOGS):
            return True
        frame = frame.f_back
    return False


def guarding(loop: FlowLoop | None) -> AbstractContextManager[None]:
    """Apply the guards to this thread on behalf of a flow's loop, or with None, lift them."""
    if loop is not None and loop.is_guarded:
        _install()
        return _switch_guards(loop)
    if _thread.loop is not None:
        return _switch_guards(None)
    return nullcontext()


@contextmanager
def _switch_guards(loop: FlowLoop | None) -> Iterator[None]:
    outer_loop = _thread.loop
    outer_callbacks = _thread.callbacks
    # With this setting of the thread, a coroutine has `cr_origin`: the line that has created it.
    depth = sys.get_coroutine_origin_tracking_depth()
    sys.set_coroutine_origin_tracking_depth(depth or 1)
    _thread.loop = loop
    try:
        with ExitStack() as callbacks:
            _thread.callbacks = callbacks
            yield
    finally:
        _thread.callbacks = outer_callbacks
        _thread.loop = outer_loop
        sys.set_coroutine_origin_tracking_depth(depth)
