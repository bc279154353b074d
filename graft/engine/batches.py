"""Bounds on the work of one log entry, for the events that concern any number of runs.

A member handles no heartbeat while it applies an entry. If attaching a worker rewrote a whole backlog, the worker would
lose its lease meanwhile, and its departure would rewrite the backlog again. So an entry handles one batch, and `defer`
has the leader send `TimersDue` until the rest is done. What is left is in the records, so a new leader continues it:

* Stranding, requeueing and admission compare an index with the members or the limits, and need no cursor.
* A *scan* visits each step of a group of `State.waits`, and stores its cursor in `Meta.scans`.

Due timers are the exception. Members hold different obsolete timers, so they cannot agree on a count. The leader names
the last one in the command instead (`timer_cutoff`).
"""

from __future__ import annotations

import heapq
from typing import Final

from graft.engine.records import Scan, Step
from graft.engine.replay_rules import BATCH_RULES
from graft.engine.state import State, Timer
from graft.ids import StepKey

BATCH_SIZE: Final = 128  # changing it needs new rules
PAUSE_MS: Final = 10  # from one batch to the next
_START: Final[StepKey] = (0, 0, 0)


def limit(s: State) -> int | None:
    """Return the size of a batch, or None if the rules have no batches."""
    return BATCH_SIZE if s.meta.rules >= BATCH_RULES else None


def is_full(s: State, count: int) -> bool:
    """Return whether this many steps or runs fill a batch."""
    return count >= BATCH_SIZE and s.meta.rules >= BATCH_RULES


def defer(s: State) -> None:
    """Leave the remaining work to the next `TimersDue`."""
    s.meta.is_behind = True
    s.dispatch_within(PAUSE_MS)


# Scans


def start_scan(s: State, group: str) -> list[Step]:
    """Return the first batch of a group. The others come from `continue_scan`.

    A scan that is in progress finishes before it starts over, so that frequent events cannot starve its last steps.
    """
    if any(scan.group == group for scan in s.meta.scans):
        s.meta.scans = tuple(scan._replace(repeats=True) if scan.group == group else scan for scan in s.meta.scans)
        return []
    return _next_batch(s, Scan(group, _START, repeats=False))


def continue_scan(s: State) -> tuple[str, list[Step]]:
    """Return the group and the next batch of the scan whose turn it is."""
    scan = s.meta.scans[0]
    s.meta.scans = s.meta.scans[1:]
    return scan.group, _next_batch(s, scan)


def _next_batch(s: State, scan: Scan) -> list[Step]:
    size = limit(s)
    keys = s.waits.page(scan.group, scan.cursor, None if size is None else size + 1)
    if size is not None and len(keys) > size:
        s.meta.scans += (scan._replace(cursor=keys.pop()),)
    elif scan.repeats:
        s.meta.scans += (Scan(scan.group, _START, repeats=False),)
    if s.meta.scans:
        defer(s)
    return [s.steps[key] for key in keys]


# Timers


def timer_cutoff(s: State, heap: list[Timer], now: int) -> tuple[int, int] | None:
    """Return the time and run of the last timer of a batch, or None if the due timers do not fill one."""
    # This visits the heap in order without changing it: the next timer is a child of one that was visited.
    frontier = [(heap[0], 0)] if heap and limit(s) else []
    count = 0
    while frontier:
        (when, run, _, _), at = heapq.heappop(frontier)
        if when > now:
            break
        count += 1
        if is_full(s, count):
            return when, run
        for child in range(2 * at + 1, min(2 * at + 3, len(heap))):
            heapq.heappush(frontier, (heap[child], child))
    return None
