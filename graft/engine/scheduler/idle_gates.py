"""The gates at which nothing waits (`graft.engine.scheduler.gates`). Each is a row of the `keys` table.

A key may get a slower rate at any time, so its latest start matters for a day, the longest interval. The rows are
grouped by the day on which they were written. That lets them expire without an index or a timer.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from itertools import islice
from typing import Final

from graft.engine import batches
from graft.engine.backlog import rows
from graft.engine.records import DAY_MS, Gate, id_key
from graft.engine.state import Section, State

_LIFETIME_DAYS: Final = 2  # counting the day of writing


def _row_key(key: str, day: int) -> bytes:
    return rows.GATES + rows.number_part(day) + id_key(key)


def read(s: State, key: str) -> Gate | None:
    """Return a copy of a key's gate, unless that has not changed since the day before yesterday."""
    today = s.meta.wall // DAY_MS
    data = s.shelf.row(_row_key(key, today)) or s.shelf.row(_row_key(key, today - 1))
    if data is None:
        return None
    count, per_ms, started_us = rows.GATE.unpack(data)
    return Gate(key, (count, per_ms), started_us)


def write(s: State, gate: Gate) -> None:
    today = s.meta.wall // DAY_MS
    s.write("keys", _row_key(gate.name, today), rows.GATE.pack(*gate.rate, gate.started_us))
    s.meta.gates_expire_at = s.meta.gates_expire_at or (today + _LIFETIME_DAYS) * DAY_MS


def expiries(s: State) -> Iterator[Section]:
    """Yield the section that deletes a batch of expired rows, if there are any."""
    if 0 < s.meta.gates_expire_at <= s.meta.wall:
        yield 0, partial(_delete_expired, s)


def _delete_expired(s: State) -> None:
    def expiry(row: bytes) -> int:
        return (rows.time_of(row) + _LIFETIME_DAYS) * DAY_MS

    oldest = list(islice(s.shelf.scan(rows.GATES), batches.BATCH_SIZE + 1))
    expired = [row for row in oldest[: batches.BATCH_SIZE] if expiry(row) <= s.meta.wall]
    for row in expired:
        s.write("keys", rows.GATES + row, None)
    s.meta.gates_expire_at = expiry(oldest[len(expired)]) if len(oldest) > len(expired) else 0
