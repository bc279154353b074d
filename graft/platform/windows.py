"""The message for Windows, which Graft does not support.

Flows can be defined there, and a few commands work. So nothing is refused in advance: the message replaces the error
that Graft's first use of a POSIX facility raises.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager

UNSUPPORTED = "Graft does not run on Windows: use it inside WSL (https://learn.microsoft.com/windows/wsl/install)"


def is_windows() -> bool:
    return sys.platform == "win32"


@contextmanager
def importing_posix_code() -> Iterator[None]:
    """On Windows, replace an error of the imports in the block with an ImportError that points to WSL."""
    try:
        yield
    except Exception:
        if is_windows():
            raise ImportError(UNSUPPORTED) from None
        raise
