"""The rows of the `keys` table that stand in for the in-memory indexes of shelved runs.

An *index* is a key prefix. Its rows sort in the order in which they are needed, and each ends with the number of a run.
A *counter* is a single row, which is absent at zero. Prefixes are hashes, so they have a fixed length, reveal no name
in an encrypted store, and fall into separate groups of the overlay.
"""

from __future__ import annotations

import struct
from hashlib import blake2b
from typing import Final

PREFIX_BYTES: Final = 16
NUMBER_BYTES: Final = 8

END: Final = b"\xff" * 48
"""A suffix that sorts after all rows with the same prefix."""

HOLDER: Final = struct.Struct(">II")
"""The start of a row of `key_holders`: scope and ordinal."""

WAITER: Final = struct.Struct(">QQII")
"""The start of a row of `key_waiters`: position, the key's limit according to the waiter, scope and ordinal."""

WAIT: Final = struct.Struct(">QI")
"""The start of a row of `by_wait`: the earliest `Step.queued_at` of the run's steps in the lane, and their number."""

GATE: Final = struct.Struct(">QQq")
"""The value of a row of `GATES`: the two numbers of `Gate.rate`, and `Gate.started_us`."""

_MAX_NUMBER: Final = (1 << 64) - 1


def _prefix(kind: str, name: str | int = "") -> bytes:
    return blake2b(f"{kind} {name}".encode(), digest_size=PREFIX_BYTES, person=b"backlog").digest()


SHELVED: Final = _prefix("shelved")
"""The index of all shelved runs, with their weights as values. They are not in `live`, which is read at start-up."""

# The indexes of each run's first timer in engine time, in wall time and on the system clock.
ENGINE_TIMERS: Final = _prefix("engine timers")
WALL_TIMERS: Final = _prefix("wall timers")
CLOCK_TIMERS: Final = _prefix("clock timers")

NEWS: Final = _prefix("news")
"""The index of the runs that have had news for more shelved `callers` than one entry wakes."""

OLD_HISTORIES: Final = _prefix("old histories")
"""The index of the shelved runs that have restarted, and so may have payloads to expire."""

GATES: Final = _prefix("gates")
"""The rows of `graft.engine.scheduler.idle_gates`, by day and key. They exist whether or not any run is shelved."""

DEADLINES: Final = _prefix("deadlines")
LATE_RUNS: Final = _prefix("late runs")
"""The rows of `graft.engine.deadlines`, and the unfinished runs that have missed theirs, shelved or not."""

ALL_HOOKS: Final = _prefix("all hooks")
"""The counter of shelved hooks."""


def by_age(lane: str) -> bytes:
    """Return the index of a lane's runs, oldest first."""
    return _prefix("age", lane)


def by_rank(lane: str) -> bytes:
    """Return the index of a slot lane's runs by `priority_part`, `tenant_part` and age."""
    return _prefix("rank", lane)


def by_wait(lane: str) -> bytes:
    """Return the index of the runs of a named queue's lane, the longest wait first."""
    return _prefix("wait", lane)


def callers(run: int) -> bytes:
    """Return the index of the runs that wait for a run, by `topic_part`."""
    return _prefix("callers", run)


def started_by(starter: str) -> bytes:
    """Return the index of the runs with this `Run.starter`, oldest first."""
    return _prefix("started", starter)


def coalescing(key: str) -> bytes:
    """Return the index of the runs with this `Run.coalesce_key`."""
    return _prefix("coalescing", key)


def key_holders(key: str) -> bytes:
    return _prefix("holders", key)


def key_waiters(key: str) -> bytes:
    return _prefix("waiters", key)


def holder_count(key: str) -> bytes:
    return _prefix("holder count", key)


def waiter_count(key: str) -> bytes:
    return _prefix("waiter count", key)


def descendant_count(origin: int) -> bytes:
    return _prefix("descendant count", origin)


def hook_count(caller: int) -> bytes:
    return _prefix("hook count", caller)


def number_part(number: int) -> bytes:
    """Encode a number so that it sorts, clamped to 64 bits."""
    return min(max(number, 0), _MAX_NUMBER).to_bytes(NUMBER_BYTES, "big")


def priority_part(priority: int) -> bytes:
    """Encode a priority so that the highest sorts first."""
    return number_part(_MAX_NUMBER // 2 - priority)


def tenant_part(tenant: str) -> bytes:
    return _prefix("tenant", tenant)[:NUMBER_BYTES]


def topic_part(topic: int) -> bytes:
    return number_part(topic & _MAX_NUMBER)


def time_of(row: bytes) -> int:
    """Return the time in a row of an index of timers, or of `by_wait`."""
    return int.from_bytes(row[:NUMBER_BYTES], "big")


def run_of(row: bytes) -> int:
    """Return the run that a row of an index names."""
    return int.from_bytes(row[-NUMBER_BYTES:], "big")
