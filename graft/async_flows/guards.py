"""Refusal of what a flow's function cannot do, because a replay would do it again or differently.

An audit hook observes the calls themselves, so it does not matter which library makes them. Imports and log handlers
are exempt: neither affects the flow's result. Files and clocks are left to the replay check and the simulator.
"""

from __future__ import annotations

import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from types import FrameType
from typing import Any, Final

from graft.async_flows.loop import IN_A_TASK, FlowLoop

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
        "use the network",
    ),
    **dict.fromkeys(("subprocess.Popen", "os.system", "os.exec", "os.fork", "os.posix_spawn"), "start a subprocess"),
    **dict.fromkeys(("graft.start_thread", "_thread.start_new_thread"), "start a thread"),
}
_thread: Final = threading.local()


@cache
def _install() -> None:
    sys.addaudithook(_audit)


def _audit(event: str, args: tuple[Any, ...]) -> None:
    if (
        event in _FORBIDDEN
        and (loop := getattr(_thread, "loop", None)) is not None
        and not _is_exempt(sys._getframe(1))
    ):
        loop.refuse(f"an async flow cannot {_FORBIDDEN[event]}", IN_A_TASK)


def _is_exempt(frame: FrameType | None) -> bool:
    while frame is not None and frame.f_code is not FlowLoop.run_once.__code__:
        if frame.f_code.co_filename.startswith("<frozen importlib") or frame.f_globals.get("__name__") == "logging":
            return True
        frame = frame.f_back
    return False


@contextmanager
def guarding(loop: FlowLoop | None) -> Iterator[None]:
    """Apply the guards to this thread on behalf of a flow's loop, or with None, lift them."""
    _install()
    outer, _thread.loop = getattr(_thread, "loop", None), loop
    try:
        yield
    finally:
        _thread.loop = outer
