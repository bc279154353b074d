"""The `rate` of a concurrency key before `GATE_RULES`, which old logs and clusters that are being upgraded still need.

A grant of the key closes it until a `KeyRate` expires, and the interval counts from the first attempt of the owner.
Under later rules there are no such records, and nothing here has an effect.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterator
from functools import partial
from typing import Final

from graft.engine import batches
from graft.engine.records import NONE, Gate, KeyRate
from graft.engine.replay_rules import GATE_RULES
from graft.engine.scheduler import idle_gates
from graft.engine.scheduler.concurrency_keys import Owner
from graft.engine.state import Section, State
from graft.plan import Concurrency
from graft.plan.pools import interval_us

BATCH_MS: Final = 50  # a higher rate than one start in this time grants several at once


def is_open(s: State, key: str) -> bool:
    """Return whether a key's rate admits a waiter. This ignores the clock, so all members agree on the entry."""
    rate = s.key_rates.get(key)
    return rate is None or rate.grants_left > 0


def admits_newcomer(s: State, key: str) -> bool:
    """Return whether a key's rate admits a request now. Its record may have expired while no member was running."""
    return is_open(s, key) or _has_expired(s, s.key_rates[key])


def _has_expired(s: State, rate: KeyRate) -> bool:
    return not rate.unstarted and rate.expires_at <= s.meta.wall


def sole_obstacle(s: State, key: str) -> KeyRate | None:
    """Return a key's rate if that holds up its waiters, and its limit does not."""
    rate = s.key_rates.get(key)
    return rate if rate is not None and not rate.grants_left and s.keys.held(key) < rate.limit else None


def record_grant(s: State, key: str, owner: Owner, policy: Concurrency | None, *, awaits_attempt: bool) -> None:
    """Count a grant against the policy's rate, if it has one. The owner starts now, unless it `awaits_attempt`."""
    if policy is None or policy.rate is None or s.meta.rules >= GATE_RULES:
        return
    rate = s.key_rates.get(key)
    if rate is None:
        rate = KeyRate(name=key)
        s.add(rate)
    s.edit(rate)
    if _has_expired(s, rate):
        rate.limit = policy.limit
        rate.count, rate.per_ms = policy.rate
        rate.grants_left = max(1, rate.count * BATCH_MS // rate.per_ms)
    rate.grants_left -= 1
    rate.unstarted += (owner,)
    if not awaits_attempt:
        record_start(s, key, owner)


def record_start(s: State, key: str, owner: Owner) -> None:
    """Begin the interval of a grant, if it has not begun. An owner that gives up its key counts as started."""
    rate = s.key_rates.get(key)
    if rate is None or owner not in rate.unstarted:
        return
    s.edit(rate)
    rate.unstarted = tuple(other for other in rate.unstarted if other != owner)
    rate.until_us = max(rate.until_us, 1000 * s.meta.wall) + interval_us((rate.count, rate.per_ms))
    s.set_rate_timer(rate)


def expiries(s: State) -> Iterator[Section]:
    """Yield the section that deletes a batch of expired records. Obsolete timers differ between members."""
    expired: dict[str, KeyRate] = {}
    while s.rate_timers and s.rate_timers[0][0] <= s.meta.wall:
        if batches.is_full(s, len(expired)):
            s.set_wake(s.meta.wall, 0, 0, NONE)
            break
        when, key = heapq.heappop(s.rate_timers)
        if (rate := s.key_rates.get(key)) is not None and rate.expires_at == when and not rate.unstarted:
            expired[key] = rate
    if expired:
        yield 0, partial(_delete, s, list(expired.values()))


def convert_to_gates(s: State) -> None:
    """Replace all records. The waiters of their keys then move to the gates in batches, and keep their order."""
    records = sorted(s.key_rates.values(), key=lambda record: record.name)
    for record in records:
        gate = Gate(record.name, (record.count, record.per_ms))
        if record.until_us:
            gate.started_us = record.until_us - interval_us(gate.rate)
        idle_gates.write(s, gate)
    _delete(s, records)


def _delete(s: State, rates: list[KeyRate]) -> None:
    for rate in rates:
        s.delete(rate)
        s.keys.freed[rate.name] = None
