"""The leader's clocks: timestamps for commands, wall time, and firing of the engine's timers.

Engine time advances only while there is a leader, so runs do not time out during an outage. See also `WallTime`.
"""

from __future__ import annotations

import logging
import math
from datetime import timedelta
from typing import Any, Final

from graft.engine import Engine
from graft.engine.commands import SetClockOffset
from graft.engine.driver.orders import Order, ProposeCommand, SubmitCommand
from graft.interfaces import Clock

log = logging.getLogger("graft.cluster")

STEP_MS: Final = 1000
"""The smallest difference that counts as a jump. CLOCK_BOOTTIME already follows NTP slewing."""

CLOCK_CHECK_SECONDS: Final = 10.0  # between clock checks
RETRY_SECONDS: Final = 0.05  # after the log rejects `TimersDue`

Timers = tuple[int | None, int | None]
"""The next due times in engine time and wall time (ms), or None if there is no timer."""


class WallTime:
    """A wall clock that advances steadily even if the system clock jumps.

    Sleeps use this clock, so setting the system clock does not change their length. Each term starts from the stored
    wall time, plus the leaderless interval as measured by the system clock. Users see this time plus an offset that
    tracks the system clock (`SetClockOffset`).

    It is based on CLOCK_BOOTTIME, which unlike CLOCK_MONOTONIC includes system suspension.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self.skipped_ms = 0  # how far a test has moved this clock ahead of the system's
        self.begin(0, 0)

    def begin(self, wall: int, offset: int) -> None:
        """Resume from the stored wall time and clock offset, both in ms."""
        self._offset = offset
        self._started_at = self._clock.boottime()
        self._origin = max(wall, self._clock.wall() + self.skipped_ms - offset)

    def skip(self, ms: int) -> None:
        self._origin += ms
        self.skipped_ms += ms

    def now(self) -> int:
        return self._origin + int((self._clock.boottime() - self._started_at) * 1000)

    def new_offset(self) -> int | None:
        """Return the new offset if the system clock has jumped. Each jump is reported once."""
        offset = self._clock.wall() + self.skipped_ms - self.now()
        step = offset - self._offset
        if abs(step) < STEP_MS:
            return None
        self._offset = offset
        log.warning(
            "the system clock is %s %s the engine's clock; displayed times now follow it, and sleep durations are "
            "unaffected",
            timedelta(seconds=round(abs(step) / 1000)),
            "behind" if step < 0 else "ahead of",
        )
        return offset


class EngineTime:
    """A member's view of engine time. Only the leader advances it."""

    def __init__(self, engine: Engine, clock: Clock) -> None:
        self._engine, self._clock = engine, clock
        self._wall_time = WallTime(clock)
        self._origin, self._engine_origin = clock.monotonic(), 0
        self._polled_at = self._not_before = -math.inf
        self._is_in_flight = False  # a `TimersDue` is in flight
        self._next_timers: Timers = (None, None)  # as of the last poll
        self.leads = False

    def start_term(self) -> None:
        """Resume time from where the previous leader left it."""
        meta = self._engine.state.meta
        self.leads, self._is_in_flight, self._next_timers = True, False, (None, None)
        self._origin, self._engine_origin = self._clock.monotonic(), meta.now
        self._wall_time.begin(meta.wall, meta.clock_offset)

    def end_term(self) -> None:
        self.leads = False

    def now(self) -> int:
        """Return the engine time in ms."""
        if not self.leads:
            return self._engine.state.meta.now
        return self._engine_origin + int((self._clock.monotonic() - self._origin) * 1000)

    def clock(self) -> int:
        """Return the time shown to users, in ms since the Unix epoch."""
        return self._wall_time.now() + self._engine.state.meta.clock_offset

    def stamp(self) -> dict[str, Any]:
        """Return the timestamps for a new command."""
        return {"now": self.now(), "wall": self._wall_time.now()}

    def skip(self, ms: int) -> None:
        """Move engine time and wall time forward. See `Host.skip_time`."""
        assert ms >= 0, "time never moves back"
        self._engine_origin += ms
        self._wall_time.skip(ms)

    @property
    def skipped_ms(self) -> int:
        return self._wall_time.skipped_ms

    @property
    def is_caught_up(self) -> bool:
        """True if every timer that is due has fired."""
        return not self._is_in_flight and self._seconds_until(self._engine.next_timer()) > 0

    def poll(self) -> list[Order]:
        """Report due timers and system clock jumps to the engine."""
        orders = self.check_clock()
        now = self._polled_at = self._clock.monotonic()
        self._next_timers = self._engine.next_timer()
        if not self._is_in_flight and now >= self._not_before and self._seconds_left() <= 0:
            self._is_in_flight = True
            orders.append(ProposeCommand(self._engine.timers_due(**self.stamp()), self._on_fired, self._on_rejected))
        return orders

    def check_clock(self) -> list[Order]:
        """Update the clock offset if the system clock has jumped."""
        offset = self._wall_time.new_offset()
        return [] if offset is None else [SubmitCommand(SetClockOffset(offset, **self.stamp()))]

    def _on_fired(self, _: object) -> None:
        self._is_in_flight, self._next_timers = False, (None, None)

    def _on_rejected(self, error: Exception) -> None:
        self._is_in_flight, self._next_timers = False, (None, None)
        self._not_before = self._clock.monotonic() + RETRY_SECONDS

    @property
    def has_more(self) -> bool:
        """True if an earlier timer was set since the last poll."""
        return any(map(_is_earlier, self._engine.next_timer(), self._next_timers, strict=False))

    def next_deadline(self) -> float:
        """Return the monotonic time of the next poll.

        The wait is capped because the monotonic clock misses both system suspension and clock jumps.
        """
        next_poll = self._polled_at + CLOCK_CHECK_SECONDS
        if self._is_in_flight:
            return next_poll
        return min(next_poll, max(self._not_before, self._clock.monotonic() + self._seconds_left()))

    def _seconds_left(self) -> float:
        """Return the seconds until the next timer."""
        return self._seconds_until(self._next_timers)

    def _seconds_until(self, timers: Timers) -> float:
        engine_due, wall_due = timers
        remaining = math.inf
        if engine_due is not None:
            remaining = (engine_due - self.now()) / 1000
        if wall_due is not None:
            remaining = min(remaining, (wall_due - self._wall_time.now()) / 1000)
        return remaining


def _is_earlier(due: int | None, than: int | None) -> bool:
    return due is not None and (than is None or due < than)
