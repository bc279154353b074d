"""The faults of one seed, and the unreliable requests that they cause."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping
from typing import Any, Final

import trio

from graft.executors.interface import Unavailable
from graft.sim.rng import stream
from tests.support.traces import RetainingTrace

RATES: Final = {
    # per request
    "engine_outage": 15,
    "store_outage": 5,
    "lost_response": 100,
    "stalled_request": 10,
    "omitted_status": 150,
    "engine_restart": 15,
    # per job
    "late_submission": 300,
    "rejection": 100,
    "unschedulable": 200,
    "duplicate": 400,
    "preemption": 300,
    "late_outcome": 500,
    "cancellation": 400,
    # per worker
    "crash": 600,
    "failover": 800,
}
"""The per mille chance of each fault, in the seeds that enable it."""

SCALES: Final = (0.02, 0.3, 3.0, 30.0)  # seconds


class Violation(Exception):
    """A broken invariant."""


class Conditions:
    """The source of faults and delays. `rates` may be changed at any time."""

    def __init__(self, seed: int, rates: Mapping[str, int]) -> None:
        self.rng, self.rates = stream(seed, "conditions"), dict(rates)
        self.fired, self.trace = Counter[str](), RetainingTrace()
        self.down_until = {"engine": 0.0, "store": 0.0}

    def log(self, *parts: str) -> None:
        self.trace.add((f"{trio.current_time():9.3f}", *parts))

    def injects(self, fault: str, subject: str = "") -> bool:
        """Decide whether a fault occurs now."""
        if not self.rng.chance(self.rates.get(fault, 0)):
            return False
        self.fired[fault] += 1
        self.log("fault", fault, subject)
        return True

    def delay(self) -> float:
        """Draw a duration from a wide range of scales."""
        return self.rng.choice(SCALES) * self.rng.random()

    async def request[T](self, server: str, function: Callable[..., T], /, *args: Any) -> T:
        """Call a function of the `engine` or the `store` across the network."""
        await trio.sleep(self.delay() if self.injects("stalled_request", server) else self.rng.random() / 200)
        if trio.current_time() >= self.down_until[server] and self.injects(f"{server}_outage"):
            self.down_until[server] = trio.current_time() + self.delay()
        if trio.current_time() < self.down_until[server]:
            raise Unavailable("connection refused")
        result = function(*args)
        await trio.sleep(self.rng.random() / 200)
        if self.injects("lost_response", server):
            raise Unavailable("connection reset")
        return result
