"""Per-member clocks with skew, drift and jumps.

Readings are reproducible: an integer number of microseconds below 2**53, divided once. The heap uses true time, and
`true_delay_us` converts a local deadline to it.
"""

from __future__ import annotations

from math import floor

_MILLION = 1_000_000


class MemberClock:
    """A local clock that gains `drift_ppm` microseconds per true second.

    Invariant: `local_us(now)` = `_base_local_us` + (now - `_base_true_us`) · (1 + drift / 10**6), rounded down.
    """

    __slots__ = ("_base_local_us", "_base_true_us", "_rate")

    def __init__(self, offset_us: int = 0, drift_ppm: int = 0) -> None:
        self._base_true_us = 0
        self._base_local_us = offset_us
        self._rate = _MILLION + drift_ppm

    @property
    def drift_ppm(self) -> int:
        return self._rate - _MILLION

    def local_us(self, true_us: int) -> int:
        return self._base_local_us + (true_us - self._base_true_us) * self._rate // _MILLION

    def seconds(self, true_us: int) -> float:
        return (self._base_local_us + (true_us - self._base_true_us) * self._rate // _MILLION) / _MILLION

    def true_delay_us(self, true_us: int, deadline_seconds: float) -> int:
        """Return the true time from `true_us` until this clock reaches the deadline."""
        missing_us = floor(deadline_seconds * _MILLION) + 1 - self.local_us(true_us)
        return max(0, -(-missing_us * _MILLION // self._rate))

    def jump(self, true_us: int, by_us: int) -> None:
        """Step the clock, forwards or back."""
        self._rebase(true_us)
        self._base_local_us += by_us

    def set_drift(self, true_us: int, drift_ppm: int) -> None:
        self._rebase(true_us)
        self._rate = _MILLION + drift_ppm

    def _rebase(self, true_us: int) -> None:
        self._base_local_us = self.local_us(true_us)
        self._base_true_us = true_us
