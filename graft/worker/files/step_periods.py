"""A record of when the steps that follow a cached one ran, which tells their changes to its files from others.

A script can write files that no step declares, and listing the directory around every step would cost too much. A file
is therefore attributed to a node by its change time. Each node of a run has one entry next to the write ledger, with
the start of its first step. The entry's own timestamp is the end of its last. A lost entry costs one cache miss.
Everything here blocks.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from functools import lru_cache
from pathlib import Path
from typing import Final

from graft.worker.assignment import Assignment
from graft.worker.files.output_locks import OutputLocks
from graft.worker.files.write_ledger import PERIODS_DIRECTORY, LedgerEntry, read_entry, short_digest, write_entry

_MARKER: Final = "/has-cached-directory"  # among a run's private ledger entries
_CACHED: Final = "-cached"  # ends the name of the entry for a node's cached steps
_READING: Final = threading.Lock()


def start_recording_periods(assignment: Assignment) -> None:
    """Have the periods of the run's steps recorded from now on."""
    if assignment.workspace.is_shared and not assignment.is_preview and not is_recording_periods(assignment):
        with suppress(OSError):
            os.makedirs(assignment.workspace.ledger, exist_ok=True)
            Path(assignment.workspace.ledger + _MARKER).touch()


def is_recording_periods(assignment: Assignment) -> bool:
    return assignment.workspace.is_shared and os.access(assignment.workspace.ledger + _MARKER, os.F_OK)


def run_digest(assignment: Assignment) -> str:
    """Return a name for the attempt's run, which changes when that is retried or resumed."""
    workspace = assignment.workspace
    return short_digest(f"{workspace.scratch!r} {workspace.since_ns} {assignment.token >> 32}")


def record_period(assignment: Assignment, locks: OutputLocks, since_ns: int) -> None:
    """Record that a step has run until now, if its run has had a cached step."""
    if not is_recording_periods(assignment):
        return
    node = assignment.root_node
    kind = _CACHED if assignment.node.cache else ""
    run = run_digest(assignment)
    with suppress(OSError):
        directory = locks.directory().with_name(PERIODS_DIRECTORY)
        link = directory / f"{_prefix(assignment)}{short_digest(node)}-{run}{kind}"
        earlier = read_entry(link)
        if earlier is None or since_ns < earlier.ctime_ns:
            write_entry(link, LedgerEntry(since_ns, run, short_digest(node)))
        else:
            os.utime(link, follow_symlinks=False)


def periods_of(
    assignment: Assignment, locks: OutputLocks, nodes: Collection[str] | None, *, only_cached: bool = False
) -> Iterator[range]:
    """Yield the periods, in nanoseconds, of some root nodes or of all, in the runs of the attempt's data directory."""
    names = [""] if nodes is None else map(short_digest, nodes)
    prefixes = tuple(_prefix(assignment) + name for name in names)
    return (period for _, period in _read_periods(locks, prefixes, only_cached))


def periods_since(
    assignment: Assignment, locks: OutputLocks, times: Mapping[str, int], *, only_cached: bool = False
) -> list[range]:
    """Return the periods of some other runs, each from the time that `times` has for its `run_digest`.

    They are sorted, and do not overlap.
    """
    with _READING:  # Or else all steps that start together would read them.
        by_run = _periods_by_run(run_digest(assignment), locks, _prefix(assignment), only_cached) if times else {}
    spans = ((max(period.start, time), period.stop) for run, time in times.items() for period in by_run.get(run, ()))
    merged: list[range] = []
    for start, stop in sorted(spans):
        if merged and start <= merged[-1].stop:
            merged[-1] = range(merged[-1].start, max(stop, merged[-1].stop))
        elif start < stop:
            merged.append(range(start, stop))
    return merged


@lru_cache(maxsize=8)
def _periods_by_run(reader: str, locks: OutputLocks, prefix: str, only_cached: bool) -> dict[str, list[range]]:
    """Read the periods once for all steps of the run `reader`. Those that other runs add later cost at most a miss."""
    by_run: dict[str, list[range]] = {}
    for run, period in _read_periods(locks, (prefix,), only_cached):
        by_run.setdefault(run, []).append(period)
    return by_run


def _read_periods(locks: OutputLocks, prefixes: tuple[str, ...], only_cached: bool) -> Iterator[tuple[str, range]]:
    with suppress(OSError):
        directory = locks.directory().with_name(PERIODS_DIRECTORY)
        for name in os.listdir(directory):
            is_selected = name.startswith(prefixes) and (name.endswith(_CACHED) or not only_cached)
            if is_selected and (entry := read_entry(directory / name)):
                yield entry.run, range(entry.ctime_ns, os.lstat(directory / name).st_mtime_ns + 1)


def _prefix(assignment: Assignment) -> str:
    return f"{short_digest(os.fsdecode(os.path.dirname(assignment.workspace.scratch)))}-"
