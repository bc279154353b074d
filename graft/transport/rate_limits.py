"""Request rate limits by identity. Each member counts its own requests, in memory.

The limiter is a token bucket, stored as the time at which it will be full again (the generic cell rate algorithm).
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Final

from attrs import Factory, frozen

from graft.errors import Rejected
from graft.utilities.caches import BoundedDict

RATE_LIMITED: Final = "rate_limited"
MAX_BUCKETS: Final = 10_000  # beyond this, the least recently used one is forgotten
ROUNDING_SECONDS: Final = 1e-6

Rate = tuple[int, int]
"""A number of requests, which is also the largest burst, and their period in milliseconds."""


@frozen
class RatePolicy:
    """The rate of every identity, and the exceptions to it. None means no limit."""

    default: Rate | None = None
    identities: Mapping[str, Rate | None] = Factory(dict)


class RateLimiter:
    """The token buckets of one listener. Times are in seconds on a monotonic clock."""

    def __init__(self, policy: RatePolicy | None = None) -> None:
        self._policy = policy or RatePolicy()
        self._full_at = BoundedDict[str, float](limit=MAX_BUCKETS)

    def try_acquire(self, identity: str, now: float) -> float:
        """Count a request and return 0, or return the seconds until one is allowed."""
        if (rate := self._policy.identities.get(identity, self._policy.default)) is None:
            return 0.0
        count, period = rate[0], rate[1] / 1000
        full_at = max(self._full_at.pop(identity, now), now)
        delay = full_at - now + period / count - period
        is_allowed = delay <= ROUNDING_SECONDS
        self._full_at[identity] = full_at + period / count if is_allowed else full_at
        return 0.0 if is_allowed else delay

    def check(self, identity: str, now: float) -> None:
        """Count a request, or raise Rejected with the time to wait."""
        if delay := self.try_acquire(identity, now):
            seconds = math.ceil(delay)
            hint = f"retry in {seconds} s, or ask an operator to raise the `rate_limits` settings"
            raise Rejected(f"{identity} exceeded its rate limit", reason=RATE_LIMITED, hint=hint, retry_after=seconds)
