"""Heartbeat monitoring and progress reports.

Recording a heartbeat never blocks. Progress reports are rate-limited, and are not replicated.

The value of a Python step's last heartbeat is for its next attempt. It travels in the outcome of an unsuccessful
attempt, so it costs no log entry of its own. It is also part of each report, from which the member completes the
outcome of an attempt whose process was killed or lost.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, datetime
from typing import Final

import msgspec
import trio

from graft.utilities.safe_text import one_line

MAX_TEXT: Final = 200  # characters in a progress message
MAX_PARTIAL: Final = 4096  # bytes in an incomplete line
MAX_VALUE_BYTES: Final = 4096  # of the JSON that the next attempt gets
REPORT_SECONDS: Final = 0.25  # minimum interval between reports
TRANSIT_SECONDS: Final = 0.05  # allowance for a heartbeat in transit
STALL_SECONDS: Final = 0.5  # waking up this late means that the whole process was stalled


class ProgressNote(msgspec.Struct, frozen=True):
    """An attempt's latest progress message, its time in Unix milliseconds, and the JSON value for a retry."""

    text: str
    at: int
    value: bytes | None = None


def wall_ms() -> int:
    """Return the Unix time in milliseconds. The simulator replaces this function."""
    return int(time.time() * 1000)


class HeartbeatMonitor:
    """The heartbeat monitor of one attempt. Its tasks run in `background`, which must outlive the attempt.

    It is created, and reports progress, on the Trio thread. Any thread may call `beat`.
    """

    def __init__(
        self, limit_seconds: float, background: trio.Nursery, on_progress: Callable[[ProgressNote], None] | None = None
    ) -> None:
        self._limit, self._background, self._on_progress = limit_seconds, background, on_progress
        self._last: float | None = None  # time of the last heartbeat; None while paused
        self._partial_line = b""
        self._report_pending = False
        self._run_soon = trio.lowlevel.current_trio_token().run_sync_soon
        self._now = trio.lowlevel.current_clock().current_time  # callable from any thread
        self._watch_scope = trio.CancelScope()
        self._closed = False
        self.progress: ProgressNote | None = None
        self.is_missed = False

    @property
    def is_running(self) -> bool:
        return self._last is not None

    def start(self) -> None:
        """Start or resume the heartbeat timer."""
        self._last = self._now()

    def pause(self) -> None:
        """Suspend the timer until the next `start`."""
        self._last = None

    def beat(self, text: str = "") -> None:
        """Record a heartbeat. An empty `text` keeps the previous progress message."""
        self._last = self._now()
        text = one_line(text[: 2 * MAX_TEXT]).strip()[:MAX_TEXT]
        self.progress = ProgressNote(text or (self.progress.text if self.progress else ""), wall_ms())
        if self._on_progress is not None and not self._report_pending:
            self._report_pending = True
            with suppress(trio.RunFinishedError):  # an abandoned thread may outlive the event loop
                self._run_soon(self._report)

    def feed(self, data: bytes) -> None:
        """Handle data from a command's heartbeat descriptor. The last complete line becomes its progress."""
        *lines, self._partial_line = (self._partial_line + data).split(b"\n")
        self._partial_line = self._partial_line[-MAX_PARTIAL:]
        self.beat(next((line for line in reversed(lines) if line.strip()), b"").decode("utf-8", "replace"))

    def _report(self) -> None:
        if not self._closed:
            self._background.start_soon(self._report_soon)

    async def _report_soon(self) -> None:
        await trio.sleep(REPORT_SECONDS)
        self._report_pending = False
        if self._on_progress is not None and self.progress is not None and not self._closed:
            self._on_progress(self.progress)

    # Timeout

    def extend(self, seconds: float) -> None:
        """Extend the timeout, for use as a backstop when another process monitors the step."""
        self._limit += seconds

    def watch(self, on_timeout: Callable[[], None]) -> None:
        """Call `on_timeout` if a heartbeat is missed before `close`."""
        self._background.start_soon(self._watch, on_timeout)

    async def _watch(self, on_timeout: Callable[[], None]) -> None:
        with self._watch_scope:
            while True:
                last = self._last
                due = (self._now() if last is None else last) + self._limit
                await trio.sleep(max(0.0, due - self._now()))
                if self._now() > due + STALL_SECONDS:
                    self._last = self._now() if self._last is not None else None
                    continue
                await trio.sleep(TRANSIT_SECONDS)
                if last is not None and self._last == last:
                    self.is_missed = True
                    on_timeout()
                    return

    def close(self) -> None:
        self._closed = True
        self._watch_scope.cancel()

    def describe_timeout(self) -> tuple[str, str]:
        """Return the error title and detail for a missed heartbeat."""
        return describe_missed_heartbeat(self._limit, self.progress)


def describe_missed_heartbeat(seconds: float, last: ProgressNote | None) -> tuple[str, str]:
    """Return the error title and detail for an attempt that sent no heartbeat for `seconds`."""
    title = f"no heartbeat for {seconds:g} s"
    if last is None:
        return title, "no heartbeat was received since the step started"
    at = datetime.fromtimestamp(last.at / 1000, UTC).strftime("%Y-%m-%d %H:%M:%S UTC")
    return title, f"the last heartbeat was at {at}" + (f" and reported: {last.text}" if last.text else "")
