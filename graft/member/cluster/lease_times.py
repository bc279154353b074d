"""Lease timing parameters."""

from __future__ import annotations

from typing import Final

from attrs import frozen

RENEWAL: Final = "renew"
"""The RPC kind of a lease renewal."""


@frozen
class LeaseTimes:
    """Lease settings in seconds, which should match on all members. `max_clock_drift` is a fraction, such as 0.1."""

    lease: float = 5.0
    grace: float = 1.0
    max_clock_drift: float = 0.1

    @property
    def held(self) -> float:
        """The time for which a member may run attempts after requesting a renewal, on its own clock."""
        return self.lease / (1 + self.max_clock_drift)

    @property
    def silence(self) -> float:
        """The time without a renewal after which the leader reassigns a member's attempts."""
        return self.lease + self.grace

    @property
    def period(self) -> float:
        return self.lease / 5
