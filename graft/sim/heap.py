"""Virtual time as a heap of events, each of which runs to completion.

Simultaneous events run in scheduling order, which makes runs deterministic. Events cannot be cancelled, so a callback
must check whether it is stale.
"""

from __future__ import annotations

from collections.abc import Callable
from heapq import heappop, heappush
from typing import Any

MICRO = 1_000_000  # heap ticks per second

Call = Callable[..., None]


class Heap:
    """An event queue. `now_us` is the time since the run started, and never decreases."""

    __slots__ = ("_events", "_serial", "now_us")

    def __init__(self) -> None:
        self.now_us = 0
        self._serial = 0
        self._events: list[tuple[int, int, Call, tuple[Any, ...]]] = []

    def __len__(self) -> int:
        return len(self._events)

    def after(self, delay_us: int, call: Call, *args: Any) -> None:
        """Schedule a callback after a non-negative delay."""
        self._serial += 1
        heappush(self._events, (self.now_us + delay_us, self._serial, call, args))

    def at(self, time_us: int, call: Call, *args: Any) -> None:
        """Schedule a callback at an absolute time. A past time means now, after the events that are already due."""
        self._serial += 1
        heappush(self._events, (max(time_us, self.now_us), self._serial, call, args))

    @property
    def next_us(self) -> int | None:
        """The time of the next event, or None."""
        return self._events[0][0] if self._events else None

    def step(self) -> bool:
        """Run the next event. Return False if there is none."""
        if not self._events:
            return False
        due, _, call, args = heappop(self._events)
        if due > self.now_us:  # the full tier also advances the clock
            self.now_us = due
        call(*args)
        return True

    def run_until(self, time_us: int) -> None:
        """Run all events up to and including `time_us`, and advance the clock to it."""
        events = self._events
        while events and events[0][0] <= time_us:
            self.now_us, _, call, args = heappop(events)
            call(*args)
        self.now_us = max(self.now_us, time_us)
