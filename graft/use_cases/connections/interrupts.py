"""Ctrl-C handling for commands that run steps.

Before the event loop starts, the first SIGINT or SIGTERM raises `KeyboardInterrupt` (exit code 130). A second one exits
immediately, in case imported code swallowed the first. Once the loop is running, the first signal calls `on_first` to
cancel gracefully. The second calls `on_second` to stop, and forces an exit after one second.

`trio.open_signal_receiver` is unsuitable: it needs a running loop, coalesces signals, and does not work while user code
blocks the main thread. Install this handler before `trio.run`, which leaves a custom SIGINT handler in place.

Signals within `BOUNCE_SECONDS` of each other count as one, because wrappers such as `timeout` and `uv run` forward
signals that were already delivered to the process group.
"""

from __future__ import annotations

import os
import signal
import time
from collections.abc import Callable
from contextlib import suppress
from types import FrameType
from typing import Any

from graft.api import exit_codes
from graft.utilities.safe_text import plain_text
from graft.worker.processes.fork_signals import reset_signals_in_forks

SIGNALS = (signal.SIGINT, signal.SIGTERM)
BOUNCE_SECONDS = 0.03
STOP_SECONDS = 1.0

SHOW_CURSOR = b"\x1b[?25h"


class Interrupts:
    """A context manager that handles signals for a whole command. Call `listen` once the event loop is running."""

    def __init__(self, leave: Callable[[int], Any] = os._exit, now: Callable[[], float] = time.monotonic) -> None:
        self.count = 0
        self.exit_text = ""  # printed when the process exits from the signal handler
        self.note = ""  # the message of the `KeyboardInterrupt`
        self._leave = leave
        self._now = now
        self._last = -BOUNCE_SECONDS
        self._on_first: Callable[[], None] | None = None
        self._on_second: Callable[[], None] | None = None
        self._previous_handlers: dict[int, Any] = {}
        self._terminal = 2

    def __enter__(self) -> Interrupts:
        with suppress(OSError):
            self._terminal = os.dup(2)  # fd 2 may later be redirected to capture step output
        reset_signals_in_forks()
        for number in (*SIGNALS, signal.SIGALRM):
            self._previous_handlers[number] = signal.signal(number, self.handle)
        return self

    def __exit__(self, *_: object) -> None:
        signal.setitimer(signal.ITIMER_REAL, 0)
        for number, handler in self._previous_handlers.items():
            signal.signal(number, handler)
        self._previous_handlers.clear()
        if self._terminal != 2:
            os.close(self._terminal)
            self._terminal = 2

    def listen(self, on_first: Callable[[], None], on_second: Callable[[], None]) -> None:
        """Call these functions instead of raising. They run in a signal handler, so they must only schedule work."""
        self._on_first, self._on_second = on_first, on_second

    def handle(self, number: int, _frame: FrameType | None) -> None:
        if number == signal.SIGALRM:
            if self.count > 1:  # otherwise a step set the alarm
                self.leave_now()
            return
        if self._now() - self._last < BOUNCE_SECONDS:
            return
        self._last = self._now()
        self.count += 1
        if self.count == 1:
            if self._on_first is None:
                raise self.error()
            self._on_first()
        elif self.count == 2 and self._on_second is not None:
            signal.setitimer(signal.ITIMER_REAL, STOP_SECONDS)
            self._on_second()
        else:
            self.leave_now()

    def error(self) -> KeyboardInterrupt:
        return KeyboardInterrupt(self.note) if self.note else KeyboardInterrupt()

    def leave_now(self) -> None:
        """Exit without cleanup. `graft resume` recovers as it would after a crash."""
        with suppress(OSError):  # bypass `sys.stderr`, which a running step may have replaced
            cursor = SHOW_CURSOR if os.isatty(self._terminal) else b""
            os.write(self._terminal, cursor + plain_text(self.exit_text).encode(errors="replace"))
        self._leave(exit_codes.INTERRUPTED)
