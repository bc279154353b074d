"""A circuit breaker with exponential backoff for unreachable peers.

::

    closed --(repeated failures)--> open --(backoff elapsed)--> half_open --(probe succeeds)--> closed
                                      ^--------(probe fails)--------'

Time and randomness are arguments. Half of each backoff is jitter, so that members that lost a peer together do not all
reconnect at once.
"""

from __future__ import annotations

from typing import Literal

from attrs import define

State = Literal["closed", "open", "half_open"]

# (state, event) -> next state. Other events are ignored.
TRANSITIONS: dict[tuple[State, str], State] = {
    ("closed", "tripped"): "open",
    ("open", "probed"): "half_open",
    ("half_open", "succeeded"): "closed",
    ("half_open", "failed"): "open",
    ("open", "succeeded"): "closed",
}


@define
class CircuitBreaker:
    """A circuit breaker that opens after `failures_to_open` consecutive failures."""

    failures_to_open: int
    reconnect_min_seconds: float
    reconnect_max_seconds: float
    state: State = "closed"
    failures: int = 0
    retry_at: float = 0.0  # monotonic time of the next probe

    def record_success(self) -> None:
        self.failures, self.retry_at = 0, 0.0
        self._transition("succeeded")

    def record_failure(self, now: float, random_bits: int) -> float:
        """Record a failure and return the backoff in seconds, using 64 random bits for jitter."""
        self.failures += 1
        full = min(self.reconnect_min_seconds * 2.0 ** min(self.failures - 1, 30), self.reconnect_max_seconds)
        wait = full / 2 + full / 2 * (random_bits / 2**64)
        self.retry_at = now + wait
        self._transition("failed")
        if self.failures >= self.failures_to_open:
            self._transition("tripped")
        return wait

    def allows(self, now: float) -> bool:
        """Return whether an attempt is allowed. An open breaker allows one probe after the backoff."""
        if self.state == "open" and now >= self.retry_at:
            self._transition("probed")
            return True
        return self.state == "closed"

    def _transition(self, event: str) -> None:
        self.state = TRANSITIONS.get((self.state, event), self.state)
