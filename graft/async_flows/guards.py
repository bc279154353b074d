"""Refusal of what a flow's function cannot do, because a replay would do it again or differently.

An audit hook observes the calls themselves, so it does not matter which library makes them. Imports and log handlers
are exempt: neither affects the flow's result. Files and clocks are left to the replay check and the simulator.
Calls that raise no audit event are guarded by `graft.worker.python.connection_guards`.

Python only warns of a coroutine that is never awaited. In a flow, that skips steps or makes a condition true.
"""

from __future__ import annotations

import gc
import sys
import threading
import warnings
from collections import OrderedDict
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import cache, partial
from types import FrameType
from typing import Any, Final, NoReturn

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
UNAWAITED_HOOK: Final = "_warn_unawaited_coroutine"  # the interpreter looks it up in `warnings`
_thread: Final = threading.local()
_phases: Final = OrderedDict.fromkeys(("start", "stop"))  # of the garbage collector, the next one first


@cache
def _install() -> None:
    sys.addaudithook(_audit)
    # A callback in Python would break concurrent calls of `ast.parse` before 3.11.8.
    gc.callbacks.append(_phases.move_to_end)  # type: ignore[arg-type]
    vars(warnings)[UNAWAITED_HOOK] = partial(_report_unawaited, getattr(warnings, UNAWAITED_HOOK))


def _is_collecting() -> bool:
    return next(iter(_phases)) == "stop"


def _report_unawaited(warn: Callable[[Any], None], coroutine: Any) -> None:
    loop = getattr(_thread, "loop", None)
    if loop is None or _is_collecting() or not coroutine.cr_origin:  # it may be another flow's
        warn(coroutine)
    elif line := project_line(*coroutine.cr_origin[0][:2]):
        loop.coroutine_dropped(coroutine.__name__, line)


def _audit(event: str, args: tuple[Any, ...]) -> None:
    if event in _FORBIDDEN and getattr(_thread, "loop", None) is not None and not _is_exempt(sys._getframe(1)):
        refuse(_FORBIDDEN[event])


def refuse(action: str) -> NoReturn:
    """Fail the flow whose function is running on this thread."""
    loop: FlowLoop = _thread.loop
    loop.refuse(f"an async flow cannot {action}", IN_A_TASK)


def guards_connections() -> bool:
    """Return whether the caller is a flow's function that must not use connections, not even open ones."""
    loop = getattr(_thread, "loop", None)
    if loop is None or loop.history_version < 1:
        return False
    # The garbage collector may be closing a connection that some step has dropped.
    return not (_is_collecting() or _is_exempt(sys._getframe(1)))


def call_when_lifted(callback: Callable[[], None]) -> None:
    """Call `callback` once the flow's function on this thread is idle."""
    _thread.callbacks.callback(callback)


def _is_exempt(frame: FrameType | None) -> bool:
    while frame is not None and frame.f_code is not FlowLoop.run_once.__code__:
        module = frame.f_globals.get("__name__", "")
        if frame.f_code.co_filename.startswith("<frozen importlib") or module == "logging" or module.startswith(_LOGS):
            return True
        frame = frame.f_back
    return False


@contextmanager
def guarding(loop: FlowLoop | None) -> Iterator[None]:
    """Apply the guards to this thread on behalf of a flow's loop, or with None, lift them."""
    _install()
    outer, _thread.loop = getattr(_thread, "loop", None), loop
    depth = sys.get_coroutine_origin_tracking_depth()  # of this thread
    sys.set_coroutine_origin_tracking_depth(depth or 1)
    outer_callbacks = getattr(_thread, "callbacks", None)
    try:
        with ExitStack() as _thread.callbacks:
            yield
    finally:
        _thread.callbacks = outer_callbacks
        sys.set_coroutine_origin_tracking_depth(depth)
        _thread.loop = outer
