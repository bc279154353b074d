"""The open file limit, and the concurrency that it allows."""

from __future__ import annotations

import contextlib
import math
import resource
from typing import Final

FILES_PER_ATTEMPT: Final = 3  # two pipes or a connection, plus the log
RESERVED_FILES: Final = 40  # for the store, the sockets, the event loop, and for starting a program
AMPLE_FILES: Final = 4096  # from this limit on, attempts are not throttled
TARGET_FILES: Final = 65_536


def file_slots() -> float:
    """Return the number of concurrent attempts that the open file limit allows, possibly infinity."""
    limit = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    if limit == resource.RLIM_INFINITY or limit >= AMPLE_FILES:
        return math.inf
    return max(1, (limit - RESERVED_FILES) // FILES_PER_ATTEMPT)


def raise_file_limit() -> None:
    """Raise Graft's soft limit on open files. Steps keep the original limit."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    target = TARGET_FILES if hard == resource.RLIM_INFINITY else min(TARGET_FILES, hard)
    if soft != resource.RLIM_INFINITY and soft < target:
        with contextlib.suppress(OSError, ValueError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (target, hard))
