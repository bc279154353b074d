"""A record of when the steps that follow a cached directory ran, which tells their files in it from others.

A script can write files that no step declares, and listing the directory around every step would cost too much. A file
is therefore attributed to a node by its change time. Each node of a run has one entry next to the write ledger, with
the start of its first step. The entry's own timestamp is the end of its last. A lost entry costs one cache miss.
Everything here blocks.
"""

from __future__ import annotations

import os
from collections.abc import Collection, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from graft.worker.assignment import Assignment
from graft.worker.files.output_locks import OutputLocks
from graft.worker.files.write_ledger import PERIODS_DIRECTORY, LedgerEntry, read_entry, short_digest, write_entry

_MARKER: Final = "/has-cached-directory"  # among a run's private ledger entries


def start_recording_periods(assignment: Assignment) -> None:
    """Have the periods of the run's steps recorded from now on."""
    if assignment.workspace.is_shared and not assignment.is_preview:
        with suppress(OSError):
            os.makedirs(assignment.workspace.ledger, exist_ok=True)
            Path(assignment.workspace.ledger + _MARKER).touch()


def record_period(assignment: Assignment, locks: OutputLocks, since_ns: int) -> None:
    """Record that a step has run until now, if its run has a cached directory."""
    workspace = assignment.workspace
    if not (workspace.is_shared and os.access(workspace.ledger + _MARKER, os.F_OK)):
        return
    node = assignment.path.partition("/")[0].partition("[")[0]
    run = short_digest(f"{workspace.scratch!r} {workspace.since_ns} {assignment.token >> 32}")
    with suppress(OSError):
        link = locks.directory().with_name(PERIODS_DIRECTORY) / f"{_prefix(assignment)}{short_digest(node)}-{run}"
        earlier = read_entry(link)
        if earlier is None or since_ns < earlier.ctime_ns:
            write_entry(link, LedgerEntry(since_ns, run, short_digest(node)))
        else:
            os.utime(link, follow_symlinks=False)


def periods_of(assignment: Assignment, locks: OutputLocks, nodes: Collection[str] | None) -> Iterator[range]:
    """Yield the periods, in nanoseconds, of some root nodes or of all, in the runs of the attempt's data directory."""
    names = [""] if nodes is None else map(short_digest, nodes)
    prefixes = tuple(_prefix(assignment) + name for name in names)
    with suppress(OSError):
        directory = locks.directory().with_name(PERIODS_DIRECTORY)
        for name in os.listdir(directory):
            if name.startswith(prefixes) and (entry := read_entry(directory / name)):
                yield range(entry.ctime_ns, os.lstat(directory / name).st_mtime_ns + 1)


def _prefix(assignment: Assignment) -> str:
    return f"{short_digest(os.fsdecode(os.path.dirname(assignment.workspace.scratch)))}-"
