"""A guard for the rates of keys on a member that has stalled (`graft.engine.scheduler.gates`).

The leader keeps assigning attempts to such a member until its lease expires, and they all arrive when it continues. The
member cannot tell their age, because its clock may differ from the leader's. So it counts them in a leaky bucket.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from graft.engine.records import Step
from graft.plan.pools import Rate, quota_of
from graft.utilities.caches import LruCache

MAX_KEYS: Final = 4096  # the most recently started ones


class _Bucket(NamedTuple):
    rate: Rate
    level: float  # in starts
    wall: int
    step: bytes  # the latest


class LateStarts:
    """The recent starts of each key on this member."""

    def __init__(self) -> None:
        self._buckets = LruCache[str, _Bucket](MAX_KEYS)

    def try_count(self, step: Step, wall: int) -> bool:
        """Count a step's new attempt. Return False if that would exceed its rate by more than a second's quota."""
        rate = step.passed_rate
        if rate is None:
            return True
        level = 0.0
        bucket = self._buckets.get(step.concurrency_key)
        if bucket is not None and bucket.rate == rate:
            if bucket.step == step.key():
                return True  # Its key may have got the earlier start back.
            count, per_ms = rate
            level = max(0, bucket.level - max(0, wall - bucket.wall) * count / per_ms)
        if level > quota_of(rate):
            return False
        self._buckets.put(step.concurrency_key, _Bucket(rate, level + 1, wall, step.key()))
        return True
