"""Non-blocking output for a process that also executes steps.

A slow reader or a suspended terminal would block a write and stall the run. Lines are therefore queued, and written
several times per second while the stream is writable.
"""

from __future__ import annotations

import select
from collections import deque
from collections.abc import Callable, Sequence
from typing import IO, Any, Final

from graft.worker.debugging.terminal import is_debugging

PIPE_BUFFER_BYTES: Final = 4096
"""The number of bytes that a writable pipe accepts without blocking."""


class OutputQueue:
    """A queue of lines for `stream`. `write` receives batches of lines without their terminators."""

    def __init__(self, stream: IO[Any] | None, write: Callable[[Sequence[str]], None]) -> None:
        self._stream, self._write = stream, write
        self._lines: deque[str] = deque()

    def add(self, line: str) -> None:
        self._lines.append(line)

    def flush_nowait(self) -> None:
        """Write as many lines as possible without blocking."""
        while self._lines and is_writable(self._stream):
            lines = [self._lines.popleft()]
            size = len(lines[0].encode(errors="replace"))
            while self._lines and (size := size + 1 + len(self._lines[0].encode(errors="replace"))) < PIPE_BUFFER_BYTES:
                lines.append(self._lines.popleft())
            self._write(lines)

    def finish(self) -> None:
        """Write the remaining lines, blocking if necessary."""
        lines = list(self._lines)
        self._lines.clear()
        if lines:
            self._write(lines)


def is_writable(stream: IO[Any] | None) -> bool:
    """Return whether a small write to `stream` would neither block nor disturb a debugger's prompt."""
    try:
        return stream is None or (bool(select.select((), (stream,), (), 0)[1]) and not is_debugging(stream.fileno()))
    except (OSError, ValueError):  # closed or not a real file; the write reports any error
        return True
