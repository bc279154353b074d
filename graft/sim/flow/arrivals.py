"""The order in which results, messages and timers reach async flows, and its repetition in another run.

A fault takes time, so another step may win a race, or more signals may arrive. A slow step could do the same without
any fault. The state that such a run leaves can only be judged against a run whose flows have seen the same arrivals.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from functools import partial
from itertools import pairwise
from typing import Final, NamedTuple

from attrs import Factory, frozen

from graft.sim.heap import MICRO

GRACE_US: Final = 10 * MICRO
"""The longest wait for an earlier arrival or for a cancellation, either of which may never come."""


class Arrival(NamedTuple):
    """The end of a call, with the time since the first run started."""

    at_us: int
    status: str


@frozen
class Arrivals:
    """The input of the async flows of one simulation.

    Attributes:
        calls: The calls that have ended, by path and in that order.
        messages: The number of messages received, for each name that was awaited.
    """

    calls: dict[str, Arrival] = Factory(dict)
    messages: Counter[str] = Factory(Counter)

    def has_same_messages(self, other: Arrivals) -> bool:
        """Return whether both runs received equally many of the messages that both awaited."""
        return all(count == other.messages[name] for name, count in self.messages.items() if name in other.messages)

    def matches(self, other: Arrivals) -> bool:
        """Return whether both runs had the same messages and the same winner in every race.

        A call that only one of them made is no mismatch, because the wrong result of a retry may be its cause.
        """
        own_order = [path for path in self.calls if path in other.calls]
        other_order = [path for path in other.calls if path in self.calls]
        return own_order == other_order and self.has_same_messages(other)


class Pacer:
    """The recorder of a run's arrivals, which can also delay them to follow those of another run.

    Args:
        elapsed_us: Returns the time since the first run started.
        after: Schedules a callback after a number of microseconds.
    """

    def __init__(self, elapsed_us: Callable[[], int], after: Callable[[int, Callable[[], None]], None]) -> None:
        self._elapsed_us = elapsed_us
        self._after = after
        self.arrivals = Arrivals()
        self._expected: dict[str, Arrival] = {}
        self._predecessors: dict[str, str] = {}
        # The deliveries that are due, by the path of the call that must end first.
        self._blocked: dict[str, Callable[[], None]] = {}

    def follow(self, arrivals: Arrivals) -> None:
        self._expected = dict(arrivals.calls)
        self._predecessors = {later: earlier for earlier, later in pairwise(arrivals.calls)}

    def call_ended(self, path: str, status: str, message: str) -> None:
        """Record the end of a call. `message` is the name of what it has waited for, or ""."""
        self.arrivals.calls[path] = Arrival(self._elapsed_us(), status)
        if message:
            self.arrivals.messages[message] += status == "succeeded"
        self._unblock(path)

    def hold(self, path: str, deliver: Callable[[], None]) -> bool:
        """Take over the delivery of a call's result or message, or return False if it needs no delay."""
        expected = self._expected.pop(path, None)
        if expected is None:
            return False
        delay_us = max(0, expected.at_us - self._elapsed_us())
        if expected.status == "cancelled":
            delay_us += GRACE_US
        self._after(delay_us, partial(self._deliver_in_order, path, deliver))
        return True

    def _deliver_in_order(self, path: str, deliver: Callable[[], None]) -> None:
        if path in self.arrivals.calls:
            return
        predecessor = self._predecessors.get(path)
        if predecessor is None or predecessor in self.arrivals.calls:
            deliver()
        else:
            self._blocked[predecessor] = deliver
            self._after(GRACE_US, partial(self._unblock, predecessor))

    def _unblock(self, predecessor: str) -> None:
        if (deliver := self._blocked.pop(predecessor, None)) is not None:
            self._after(0, deliver)
