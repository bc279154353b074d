"""Retries after resource exhaustion: file descriptors, processes, memory or temporary space.

A shortage is not the step's fault. The attempt waits while other attempts are running, and briefly after that. It is
then lost, so that another member can run it. After `max_lost` losses, the step waits for an operator.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final

import trio

from graft.platform.files import SHORTAGE_ERRNOS
from graft.worker.failures import AttemptLost

if TYPE_CHECKING:
    from graft.worker.attempt import RunningAttempt

MIN_BACKOFF_SECONDS: Final = 0.01
MAX_BACKOFF_SECONDS: Final = 0.25  # maximum backoff
IDLE_SECONDS: Final = 2.0  # time to wait when no other attempt is running


class Shortage(Exception):
    """A resource is temporarily exhausted."""


@contextmanager
def reporting_shortage(prefix: str, errnos: frozenset[int] | None = SHORTAGE_ERRNOS) -> Iterator[None]:
    """Convert an OSError with one of `errnos` (any, if None) to a Shortage whose message starts with `prefix`."""
    try:
        yield
    except OSError as error:
        if errnos is not None and error.errno not in errnos:
            raise
        raise Shortage(f"{prefix}: {error.strerror or error}") from None


async def retry_shortage[T](attempt: RunningAttempt, operation: Callable[[], Awaitable[T]]) -> T:
    """Call `operation` until it stops raising Shortage, and return its result. Raises AttemptLost."""
    delay, idle_seconds = MIN_BACKOFF_SECONDS, 0.0
    while True:
        try:
            result = await operation()
        except Shortage as error:
            if attempt.shortage is None:
                attempt.log.note(f"waiting: {error}")
            attempt.shortage = str(error)
        else:
            attempt.shortage = None
            return result
        idle_seconds = 0.0 if attempt.resources.processes_running else idle_seconds + delay
        if idle_seconds > IDLE_SECONDS:
            raise AttemptLost("shortage", attempt.shortage)
        await trio.sleep(delay)
        delay = min(delay * 2, MAX_BACKOFF_SECONDS)
