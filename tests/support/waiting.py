"""Polling for conditions in other processes, threads or members that expose no event.

Fixed sleeps are too short on a busy machine. Tests instead poll with a generous timeout and report the condition that
never held.
"""

from __future__ import annotations

import inspect
import linecache
import sys
import time
from collections.abc import Callable
from types import FrameType
from typing import Any

import trio

from graft.errors import GraftError

DEFAULT_TIMEOUT_SECONDS = 60.0
"""The default timeout, far longer than any healthy operation takes."""

FIRST_PAUSE_SECONDS, LONGEST_PAUSE_SECONDS = 0.001, 0.05


async def until(condition: Callable[..., Any], seconds: float = DEFAULT_TIMEOUT_SECONDS) -> Any:
    """Poll `condition` and return its first truthy result.

    A GraftError counts as false, since a member may reject a request or be unreachable. On timeout, raises
    AssertionError with the calling line and the last result.
    """
    last, pause = "nothing", FIRST_PAUSE_SECONDS
    caller = _calling_line(sys._getframe(1))
    with trio.move_on_after(seconds):
        while True:
            try:
                result = condition()
                if inspect.isawaitable(result):
                    result = await result
                if result:
                    return result
                last = repr(result)
            except GraftError as error:
                last = repr(error)
            await trio.sleep(pause)
            pause = min(2 * pause, LONGEST_PAUSE_SECONDS)
    raise AssertionError(f"waited {seconds:g} s for `{caller}`, which last gave {last}")


async def never(condition: Callable[[], object], seconds: float) -> None:
    """Fail if `condition` becomes true within `seconds`.

    Use this when no event rules the condition out. A busy machine weakens the check but cannot make it fail.
    """
    give_up_at = trio.current_time() + seconds
    while trio.current_time() < give_up_at:
        result = condition()
        assert not result, f"`{_calling_line(sys._getframe(1))}` gave {result!r}"
        await trio.sleep(seconds / 20)


async def pause(seconds: float) -> None:
    """Sleep. Use only when elapsed time is part of the scenario, such as an outage or a slow step."""
    await trio.sleep(seconds)


def until_sync(condition: Callable[[], Any], seconds: float = DEFAULT_TIMEOUT_SECONDS) -> Any:
    """Poll like `until`, without Trio."""
    give_up_at, pause = time.monotonic() + seconds, FIRST_PAUSE_SECONDS
    while not (result := condition()):
        if time.monotonic() > give_up_at:
            caller = _calling_line(sys._getframe(1))
            raise AssertionError(f"waited {seconds:g} s for `{caller}`, which last gave {result!r}")
        time.sleep(pause)
        pause = min(2 * pause, LONGEST_PAUSE_SECONDS)
    return result


def pause_sync(seconds: float) -> None:
    time.sleep(seconds)


def _calling_line(frame: FrameType) -> str:
    """Return the current statement of `frame` as one line."""
    first, last, *_ = list(frame.f_code.co_positions())[frame.f_lasti // 2]
    lines = range(first or frame.f_lineno, (last or frame.f_lineno) + 1)
    return " ".join(linecache.getline(frame.f_code.co_filename, line).strip() for line in lines)
