"""Measurement of event loop lag.

A loop that is starved of CPU reads no heartbeats. When it resumes, the election timeout has expired, and it would
depose a healthy leader. So a task wakes every `interval`, and each poll first reports any lag to the core. Delays under
a fraction of the election timeout are normal on a busy machine and are ignored.
"""

from __future__ import annotations

from collections import deque
from typing import Final

from graft.interfaces import Clock

TIMEOUT_FRACTION: Final = 0.25  # of the election timeout
WINDOW_SECONDS: Final = 60.0  # the period covered by `max_lag`


class LagMonitor:
    """A lag monitor. The loop counts as starved once it is `limit` seconds late."""

    def __init__(self, clock: Clock, election_timeout_seconds: float) -> None:
        self.limit = election_timeout_seconds * TIMEOUT_FRACTION
        self.interval = self.limit / 2
        self._clock = clock
        self._due: float | None = None  # time of the next beat; None until the loop starts
        self._stalls: deque[tuple[float, float]] = deque()  # (time observed, lag), oldest first

    def beat(self) -> None:
        """Record that the loop is running, and expect the next beat after `interval`."""
        self._due = self._clock.monotonic() + self.interval

    @property
    def is_starved(self) -> bool:
        lag = 0.0 if self._due is None else self._clock.monotonic() - self._due
        return lag >= self.limit

    def take(self) -> float:
        """Return the lag in seconds if it reaches `limit`, otherwise 0. Each delay is reported once."""
        now = self._clock.monotonic()
        if self._due is None or now - self._due < self.limit:
            return 0.0
        lag = now - self._due
        self.beat()
        self._stalls.append((now, lag))
        self._expire()
        return lag

    def max_lag(self) -> float:
        """Return the longest stall in the last `WINDOW_SECONDS`, or 0 if there was none."""
        self._expire()
        return max((lag for _, lag in self._stalls), default=0.0)

    def _expire(self) -> None:
        since = self._clock.monotonic() - WINDOW_SECONDS
        while self._stalls and self._stalls[0][0] < since:
            self._stalls.popleft()
