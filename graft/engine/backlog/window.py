"""The front of a queue, which is in memory, and the order in which the rest returns from disk."""

from __future__ import annotations

import heapq
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from itertools import takewhile
from typing import Final, NamedTuple

from graft.engine.backlog import rows
from graft.engine.backlog.shelf import Shelf
from graft.engine.records import Lane
from graft.engine.scheduler.fair_queue import AGING_INTERVAL

BATCH_FRACTION: Final = 4
"""A window is refilled when a quarter of it is free, so that one entry wakes many runs."""


class Waiter(NamedTuple):
    """A run in memory that waits for a slot. The first fields are encoded as in `rows.by_rank`."""

    priority: bytes
    tenant: bytes
    is_function: bool


class Window:
    """The runs in memory that wait for the same slots and pools.

    Up to `size` of them are *admitted*: they precede the whole backlog, or it was their turn to leave it. Half as
    many *extras* may stay too if nothing on disk precedes them, so that an urgent run or a new tenant never waits for a
    refill. Only admitted runs delay a refill, so a stream of extras cannot starve the backlog.
    """

    def __init__(self, size: int, now: int) -> None:
        self._size = size
        self.batch = max(1, size // BATCH_FRACTION)
        self.admitted: dict[int, Waiter] = {}
        self.extras: dict[int, Waiter] = {}
        # The priorities of the admitted runs whose flow function is running. They too delay a refill.
        self.activating: dict[int, bytes] = {}
        # The extras that have not been compared with the backlog yet.
        self._arrivals: set[int] = set()
        # The runs that could go to disk as far as this window is concerned.
        self.surplus: set[int] = set()
        # The engine time of the latest refill.
        self.refilled_at = now
        # The last engine time at which an admitted run changed, or at which there was no worker.
        self.advanced_at = now
        self._last_tenant = b""
        self._picks = 0

    @property
    def is_empty(self) -> bool:
        return not (self.admitted or self.extras or self.surplus)

    def add(self, shelf: Shelf, lanes: Sequence[Lane], run: int, waiter: Waiter, *, was_admitted: bool) -> bool:
        """Add a run, and return whether it is admitted."""
        if was_admitted or (len(self.admitted) < self._size and _precedes(shelf, lanes, run, waiter)):
            self.admitted[run] = waiter
            return True
        self.extras[run] = waiter
        self._arrivals.add(run)
        return False

    def remove(self, run: int) -> None:
        self.admitted.pop(run, None)
        self.extras.pop(run, None)
        self._arrivals.discard(run)
        self.surplus.discard(run)

    def trim(self, shelf: Shelf, lanes: Sequence[Lane]) -> list[int]:
        """Add to `surplus` the runs that are too many, or would overtake the backlog, and return them."""
        surplus = _beyond(self.admitted, 2 * self._size + self.batch) + _beyond(self.extras, self._size // 2)
        arrivals = sorted(self._arrivals.difference(surplus))
        surplus += [run for run in arrivals if _overtakes(shelf, lanes, run, self.extras[run])]
        self._arrivals.clear()
        for run in surplus:
            self.remove(run)
        self.surplus.update(surplus)
        return surplus

    def refill(self, shelf: Shelf, lanes: Sequence[Lane]) -> list[int]:
        """Return the runs to wake, if there is room for a batch. Runs of a lower priority than theirs take no room."""
        priority = _top_priority(shelf, lanes)
        ahead = sum(waiter.priority <= priority for waiter in self.admitted.values())
        activating = sum(other <= priority for other in self.activating.values())
        room = max(1, self._size) - ahead - activating
        if room < self.batch:
            return []
        return self.pick(shelf, lanes, room, with_aging=len(self.admitted) - ahead < self.batch)

    def pick(self, shelf: Shelf, lanes: Sequence[Lane], count: int, *, with_aging: bool = False) -> list[int]:
        """Return the next runs of some lanes. With aging, one pick in `AGING_INTERVAL` ignores priority."""
        picked: dict[int, None] = {}
        ranked = self._in_turns(shelf, lanes)
        starved = _starved(shelf, lanes) if with_aging else iter(())
        while len(picked) < count:
            self._picks += 1
            run = next(starved, 0) if self._picks % AGING_INTERVAL == 0 else 0
            if not (run := run or next(ranked, 0)):
                break
            picked[run] = None
        return list(picked)

    def _in_turns(self, shelf: Shelf, lanes: Sequence[Lane]) -> Iterator[int]:
        """Yield the runs of some lanes by priority, then in turns between tenants, then oldest first."""
        for priority in _parts(shelf, lanes, b"", b""):
            queues: Iterable[tuple[bytes, Iterator[bytes]]] = (
                (tenant, _ranked(shelf, lanes, priority + tenant))
                for tenant in _tenants(shelf, lanes, priority, self._last_tenant)
            )
            while queues:
                remaining = []
                for tenant, queue in queues:
                    if (row := next(queue, None)) is not None:
                        remaining.append((tenant, queue))
                        self._last_tenant = tenant
                        yield rows.run_of(row)
                queues = remaining


def _beyond(waiters: dict[int, Waiter], count: int) -> list[int]:
    """Return the runs that do not rank among the first `count`."""
    if len(waiters) <= count:
        return []
    turns = Counter[bytes]()
    ranks = []
    for run, waiter in sorted(waiters.items()):
        turns[waiter.priority + waiter.tenant] += 1
        ranks.append((waiter.priority, turns[waiter.priority + waiter.tenant], run))
    return [run for _, _, run in sorted(ranks)[count:]]


def _precedes(shelf: Shelf, lanes: Sequence[Lane], run: int, waiter: Waiter) -> bool:
    """Return whether no run on disk is older or has a higher priority."""
    is_oldest = all(run < rows.run_of(shelf.first(rows.by_age(lane.name)) or rows.END) for lane in lanes)
    return is_oldest and waiter.priority <= _top_priority(shelf, lanes)


def _overtakes(shelf: Shelf, lanes: Sequence[Lane], run: int, waiter: Waiter) -> bool:
    """Return whether a run on disk has a higher priority, or is an older one of the same priority and tenant."""
    if waiter.is_function:
        # Only its function can tell whether it needs the line of tasks at all.
        lanes = [lane for lane in lanes if lane.is_function]
    if _top_priority(shelf, lanes) < waiter.priority:
        return True
    rank = waiter.priority + waiter.tenant
    first = _first(shelf, lanes, rank)
    return first.startswith(rank) and rows.run_of(first) < run


# Reading several lanes as one


def _first(shelf: Shelf, lanes: Sequence[Lane], start: bytes) -> bytes:
    """Return the first ranked row from `start`, or `rows.END`."""
    return min((shelf.first(rows.by_rank(lane.name), start) or rows.END for lane in lanes), default=rows.END)


def _top_priority(shelf: Shelf, lanes: Sequence[Lane]) -> bytes:
    return _first(shelf, lanes, b"")[: rows.NUMBER_BYTES]


def _ranked(shelf: Shelf, lanes: Sequence[Lane], rank: bytes) -> Iterator[bytes]:
    return heapq.merge(*(shelf.index(rows.by_rank(lane.name) + rank) for lane in lanes))


def _parts(shelf: Shelf, lanes: Sequence[Lane], prefix: bytes, start: bytes) -> Iterator[bytes]:
    """Yield the distinct parts that follow a prefix in the ranked rows, from `start`, with one seek for each."""
    while (row := _first(shelf, lanes, prefix + start)) != rows.END and row.startswith(prefix):
        part = row[len(prefix) : len(prefix) + rows.NUMBER_BYTES]
        yield part
        start = part + rows.END


def _tenants(shelf: Shelf, lanes: Sequence[Lane], priority: bytes, last: bytes) -> Iterator[bytes]:
    """Yield each tenant with runs of a priority once, starting after the one that was served last."""
    yield from _parts(shelf, lanes, priority, last and last + rows.END)
    yield from takewhile(lambda tenant: tenant <= last, _parts(shelf, lanes, priority, b""))


def _starved(shelf: Shelf, lanes: Sequence[Lane]) -> Iterator[int]:
    """Yield the oldest runs regardless of their priority, unless all have the same."""
    if _first(shelf, lanes, _top_priority(shelf, lanes) + rows.END) != rows.END:
        yield from map(rows.run_of, heapq.merge(*(shelf.index(rows.by_age(lane.name)) for lane in lanes)))
