"""Access to the terminal of the command or script that started a run.

That process names its terminal in an environment variable, which reaches every local process that runs its steps. The
debugger opens the device itself, so it needs no relay and works while an event loop is blocked. A lock on the device
makes debuggers take turns, and tells the progress display to pause.
"""

from __future__ import annotations

import fcntl
import os
import selectors
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from graft.platform import LINUX
from graft.platform.processes import is_foreground, start_time

TERMINAL: Final = "GRAFT_TERMINAL"  # `PID:START_TIME:DEVICE`
POST_MORTEM: Final = "GRAFT_PDB"
POLL_SECONDS: Final = 0.1
HANDOVER_SECONDS: Final = 0.2  # for the display to finish its frame and notice the lock
MAX_LINE: Final = 4096

handovers = 0
"""Increases whenever this process takes a terminal or finds it taken. A display must then redraw from scratch."""


def terminal_variables() -> dict[str, str]:
    """Return the environment variables that offer this process's terminal to steps, if it is interactive."""
    with suppress(OSError):
        if os.isatty(1) or os.isatty(2):
            return {TERMINAL: f"{os.getpid()}:{start_time(os.getpid())}:{os.ttyname(0)}"}
    return {}


def is_debugging(descriptor: int) -> bool:
    """Return whether `descriptor` is a terminal that a debugger is using."""
    global handovers
    try:
        device = _open(os.ttyname(descriptor))  # a lock on `descriptor` itself would be shared with the shell
    except OSError:
        return False
    try:
        if _try_lock(device, fcntl.LOCK_SH):
            return False
        handovers += 1
        return True
    finally:
        _close(device)


class Terminal:
    """The terminal that was offered to this process. Waiting for it ends when `is_stopped()` or its owner exits."""

    def __init__(self, is_stopped: Callable[[], bool]) -> None:
        self._is_stopped = is_stopped
        self._terminal_spec = os.environ.get(TERMINAL, "").split(":", 2)
        self._device: int | None = None  # open while it is locked

    @property
    def is_available(self) -> bool:
        """True while the process that offered the terminal is alive and in the foreground."""
        match self._terminal_spec:
            case [pid, started, path] if pid.isdecimal() and str(start_time(int(pid))) == started:
                return os.access(path, os.R_OK | os.W_OK) and is_foreground(int(pid))
        return False

    @property
    def is_acquired(self) -> bool:
        return self._device is not None

    def acquire(self) -> None:
        """Wait for exclusive use of the terminal. Check `is_acquired` afterwards."""
        global handovers
        try:
            device = _open(self._terminal_spec[2])
        except OSError:
            return
        while not self._is_stopped() and self.is_available:
            if _try_lock(device, fcntl.LOCK_EX):
                self._device = device
                time.sleep(HANDOVER_SECONDS)
                handovers += 1
                return
            time.sleep(POLL_SECONDS)
        _close(device)

    def release(self) -> None:
        device, self._device = self._device, None
        if device is not None:
            _close(device)

    def write(self, text: str) -> None:
        data = text.encode(errors="backslashreplace")
        with suppress(OSError):
            while data and self._device is not None:
                data = data[os.write(self._device, data) :]

    def readline(self) -> str:
        """Return the next line, or "" if none will come."""
        if self._device is None:
            return ""
        with suppress(OSError), _selector(self._device) as selector:
            while not self._is_stopped() and str(start_time(int(self._terminal_spec[0]))) == self._terminal_spec[1]:
                if selector.select(POLL_SECONDS):
                    if self.is_available:
                        return os.read(self._device, MAX_LINE).decode(errors="replace")
                    time.sleep(POLL_SECONDS)  # after Ctrl-Z, the input is the shell's
        return ""


def _selector(device: int) -> selectors.BaseSelector:
    selector = selectors.PollSelector() if LINUX else selectors.SelectSelector()  # macOS cannot poll devices
    selector.register(device, selectors.EVENT_READ)
    return selector


def _open(path: str) -> int:
    return os.open(path, os.O_RDWR | os.O_NOCTTY)


def _try_lock(device: int, mode: int) -> bool:
    try:
        fcntl.flock(device, mode | fcntl.LOCK_NB)
    except OSError as error:
        return not isinstance(error, BlockingIOError)  # a system that cannot lock devices does without
    return True


def _close(device: int) -> None:
    with suppress(OSError):
        fcntl.flock(device, fcntl.LOCK_UN)  # a fork may have inherited the descriptor
    os.close(device)
