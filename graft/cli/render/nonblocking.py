"""Terminal output that cannot stall a run.

Checking that a terminal is writable is not enough, because Ctrl-S can suspend it before the write has finished.
"""

from __future__ import annotations

import io
import os
import select
import time
from typing import Final, TextIO

PATIENCE_SECONDS: Final = 0.05  # how long a write waits for a slow terminal


class NonblockingTerminal(io.TextIOBase):
    """A stream that keeps whatever `terminal` does not accept in time. Closing it writes the rest."""

    def __init__(self, terminal: TextIO) -> None:
        self._terminal, self._pending = terminal, bytearray()
        try:  # the shell shares the original descriptor, so that must stay blocking
            self._descriptor = os.open(os.ttyname(terminal.fileno()), os.O_WRONLY | os.O_NONBLOCK | os.O_NOCTTY)
        except OSError:  # it belongs to another user
            self._descriptor = os.dup(terminal.fileno())

    @property
    def encoding(self) -> str:  # type: ignore[override]
        return self._terminal.encoding

    def isatty(self) -> bool:
        return True

    def write(self, text: str) -> int:
        self._pending += text.encode(self.encoding, self._terminal.errors or "strict")
        self.drain()
        return len(text)

    def drain(self, seconds: float | None = PATIENCE_SECONDS) -> bool:
        """Write the pending output for up to `seconds`, or without a limit. Return whether all of it was written."""
        deadline = None if seconds is None else time.monotonic() + seconds
        while self._pending:
            try:
                del self._pending[: os.write(self._descriptor, self._pending)]
            except BlockingIOError:
                wait = None if deadline is None else deadline - time.monotonic()
                if wait is not None and wait <= 0:
                    return False
                select.select((), (self._terminal,), (), wait)
            except OSError:
                self._pending.clear()
                raise
        return True

    def close(self) -> None:
        if not self.closed:
            try:
                self.drain(None)
            finally:
                os.close(self._descriptor)
                super().close()
