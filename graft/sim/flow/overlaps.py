"""The choice of the steps to overlap, and of the points at which to pause them.

Two steps may run at once if slowing the first lets the second overtake it. Observing that covers every way to keep
steps apart, such as `needs`, an `await`, a key, a pool or `max_parallel`. A pause matters only before an access that
conflicts with one of the other step.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import chain, islice
from os.path import dirname
from typing import Final

from graft.sim.faults import Fault
from graft.sim.flow.faults import RunProfile
from graft.sim.flow.task_faults import COMMIT, READ, SLOW_START, WRITE, Access, Pause

MAX_PROBES: Final = 6  # steps that are slowed in turn
MAX_ITEMS: Final = 20  # of one name, whose accesses are compared with those of all later steps
MAX_PAUSES: Final = 24

_RANKS: Final = {READ: 0, WRITE: 1, "": 2, COMMIT: 3}
"""The promise of a pause, by the kind of the conflicting access before it. A read is the likeliest to become stale."""

Accesses = Sequence[Access]


def pause_faults(usual: RunProfile, probe: Callable[[Fault], RunProfile], name_of: Callable[[str], str]) -> list[Fault]:
    """Return the faults that pause one step while another runs, the most promising first.

    Args:
        usual: A run without faults.
        probe: Repeats that run with a fault.
        name_of: Returns the name of a step, which all items of a map share.
    """
    pauses: dict[tuple[str, ...], tuple[int, Pause]] = {}
    paths = list(usual.accesses)
    for slow in islice(_slow_starts(usual, name_of), MAX_PROBES):
        first = slow.step
        swapped = probe(slow).accesses
        order = list(swapped)
        overtakers = order[: order.index(first)] if first in order else []
        for second in (path for path in paths[paths.index(first) + 1 :] if path in overtakers):
            # Each step shows the most of its work when it comes first.
            accesses = {first: usual.accesses[first], second: swapped[second]}
            for paused, other in ((first, second), (second, first)):
                footprint = (*usual.accesses[other], *swapped[other])
                for position, previous, access in _windows(accesses[paused], footprint):
                    texts = (re.sub("[0-9]+", "", entry.text) for entry in (previous, access))
                    site = (name_of(paused), name_of(other), *texts)
                    pauses.setdefault(site, (_RANKS[previous.kind], Pause(paused, position, other)))
    return [pause.fault for _, pause in sorted(pauses.values(), key=lambda entry: entry[0])[:MAX_PAUSES]]


def _slow_starts(usual: RunProfile, name_of: Callable[[str], str]) -> Iterator[Fault]:
    """Yield a fault for the first step of each name that has run alongside others, and may conflict with a later one.

    Steps of one name may conflict without showing it, since the later one may skip work that it finds done.
    """
    slow = {fault.step: fault for fault, _ in usual.timings if fault.operation == SLOW_START}
    by_name: dict[str, list[str]] = {}
    for path in usual.accesses:
        by_name.setdefault(name_of(path), []).append(path)
    for paths in by_name.values():
        writers = (path for path in paths[:-1] if any(access.kind != READ for access in usual.accesses[path]))
        conflicting = (path for path in paths[:MAX_ITEMS] if _conflicts_with_later(path, usual.accesses))
        if path := next(filter(slow.__contains__, chain(conflicting, writers)), ""):
            yield slow[path]


def _conflicts_with_later(path: str, accesses: Mapping[str, Accesses]) -> bool:
    paths = list(accesses)
    later = [access for other in paths[paths.index(path) + 1 :] for access in accesses[other]]
    return any(_conflicts(accesses[path], later))


def _conflicts(accesses: Accesses, others: Accesses) -> Iterator[tuple[int, Access]]:
    """Yield the accesses whose order with one of the others may matter, with their positions from 1."""
    read = {other.name for other in others if other.kind == READ}
    written = {other.name for other in others if other.kind != READ}
    # Creating a file changes the listing of its directory.
    changed = written | set(map(_directory_of, written))
    for position, access in enumerate(accesses, 1):
        is_read_by_others = access.name in read or _directory_of(access.name) in read
        if access.name in changed if access.kind == READ else (access.name in written or is_read_by_others):
            yield position, access


def _directory_of(name: str) -> str:
    return dirname(name) or "."


def _windows(accesses: Accesses, others: Accesses) -> Iterator[tuple[int, Access, Access]]:
    """Yield the position of each pause, and the conflicting accesses on both its sides.

    A pause before a first read is only another serial order. A first write may follow an unseen test, as for a file's
    existence. A step that cannot pause lets the other start at the earlier access, in time for any `await` after it.
    """
    previous = Access("", "", "")
    previous_position = 0
    for position, access in _conflicts(accesses, others):
        if previous.kind or access.kind != READ:
            yield position if access.can_pause else previous_position or position, previous, access
        previous = access
        previous_position = position
