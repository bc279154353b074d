"""The files that a run has left in its turn, and the search for those that another run has overwritten since.

No step is traced or parsed. Turns exclude each other, so a file belongs to the turn, and to the steps, in which its
change time falls. The next run lists them before it can change any, which costs nothing without a second run.
Everything here blocks.
"""

from __future__ import annotations

import os
import re
import time
from collections.abc import Sequence
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from graft.worker.cache.footprints import Record, decode_footprint
from graft.worker.cache.project_files import MAX_PROJECT_FILES, walk_project
from graft.worker.files.appends import FileTail
from graft.worker.files.file_clock import file_clock_ns, wait_for_file_clock
from graft.worker.files.shared_results import MAX_HASHED_BYTES, SHARED_BY_DESIGN
from graft.worker.files.turn_lock import RunIdentity, Turn, TurnRecords
from graft.worker.files.write_ledger import hash_file, short_digest

MAX_LISTED_FILES: Final = 5000  # of one turn
MAX_TOTAL_BYTES: Final = 256 << 20  # that are hashed for one turn. For the other files, any change counts.
KEEP_ADVICE: Final = "Use {} only if no remaining step needs the earlier content"
_LOG_OR_JOURNAL: Final = re.compile(rb"(^|/)logs?/|(\.log\.\d+|-wal|-shm|-journal|\.wal)$")
_SQLITE_HEADER: Final = b"SQLite format 3\0"


class LeftFile(NamedTuple):
    ctime_ns: int
    digest: str
    tail: FileTail


class Overwrite(NamedTuple):
    """A file of the step `step` that the run `run_id` has `overwritten` or `removed`."""

    step: str
    file: str
    run_id: str
    verb: str
    changed_ns: int


def list_left_files(records: TurnRecords, turn: Turn) -> None:
    """Add to its record the files that have changed in the latest turn. The caller must have the lock."""
    turn.until_ns = turn.until_ns or time.time_ns()
    files: dict[bytes, LeftFile] = {}
    budget = MAX_TOTAL_BYTES
    for name, entry in islice(walk_project(records.directory, b"", set()), MAX_PROJECT_FILES):
        if not isinstance(entry, os.DirEntry) or len(files) >= MAX_LISTED_FILES:
            continue
        with suppress(OSError):
            status = entry.stat()
            if turn.since_ns <= status.st_ctime_ns <= turn.until_ns and not _is_exempt(name, entry.path, turn):
                is_hashed = status.st_size <= min(budget, MAX_HASHED_BYTES)
                budget -= status.st_size if is_hashed else 0
                digest = hash_file(entry.path)[:32] if is_hashed else ""
                files[name] = LeftFile(status.st_ctime_ns, digest, FileTail.read(entry.path, status.st_size))
    turn.files = msgspec.Raw(msgspec.msgpack.encode(files))
    turn.needs_listing = False
    with suppress(OSError):
        records.write(turn)
    wait_for_file_clock(turn.until_ns)  # The next turn's files get later times.


def _is_exempt(name: bytes, path: str, turn: Turn) -> bool:
    """Return whether other runs may change a file, as they do a log or a database."""
    if path.endswith(SHARED_BY_DESIGN) or _LOG_OR_JOURNAL.search(name) or os.fsencode(path) in turn.exempt:
        return True
    with open(path, "rb", buffering=0) as file:
        return file.read(len(_SQLITE_HEADER)) == _SQLITE_HEADER


def find_overwritten(records: TurnRecords, run: RunIdentity, steps: Sequence[Record]) -> list[Overwrite]:
    """Return the files that some kept steps of a run have left, and that another run has changed since."""
    if not steps:
        return []
    turns = _read_turns(records, since_ns=min(step.started_at for step in steps) * 10**6)
    ends = {step.ended_at * 10**6 for step in steps if step.ended_at < run.started_ms}  # of the reused steps
    own_runs = {run} | {turn.run for turn in turns if any(turn.since_ns <= end <= turn.until_ns for end in ends)}
    left: dict[bytes, tuple[LeftFile, Turn]] = {}
    for turn in turns:
        if turn.run in own_runs:
            files = msgspec.msgpack.decode(turn.files, type=dict[bytes, LeftFile])
            left |= {name: (file, turn) for name, file in files.items()}

    accepted_ns = _read_acceptance(records, run)
    found = []
    for name, (file, turn) in sorted(left.items()):
        path = os.path.join(records.directory, os.fsdecode(name))
        with suppress(OSError):
            is_missing = not os.path.exists(path)
            changed_ns = _change_time(path)
            later = [other for other in turns if turn.since_ns < other.since_ns <= changed_ns]
            if changed_ns <= accepted_ns or not later or changed_ns > later[-1].until_ns or later[-1].run in own_runs:
                continue  # It is unchanged, or the change is the user's or the run's own.
            if is_missing and any(other.run in own_runs and not other.has_conflict for other in later):
                continue  # The run may have removed it itself.
            if is_missing or not _is_intact(path, file):
                verb = "removed" if is_missing else "overwritten"
                for step in _find_writers(steps, name, file, turn):
                    found.append(Overwrite(step.path, os.fsdecode(name), later[-1].run.id, verb, changed_ns))
    return found


def _find_writers(steps: Sequence[Record], name: bytes, file: LeftFile, turn: Turn) -> list[Record]:
    """Return the steps that ran when a file was written, or those of them whose footprints have it."""
    running = []
    known = []
    for step in steps:
        # A step that has waited for its turn has started during an earlier one, so its end must be in this one.
        ended_ns = step.ended_at * 10**6
        if file_clock_ns(step.started_at * 10**6) <= file.ctime_ns < ended_ns + 10**6 and ended_ns <= turn.until_ns:
            running.append(step)
            written = (use.encoded_name for use in decode_footprint(step.footprint) or () if use.is_written)
            if any((b"/" + name).endswith(b"/" + other) for other in written):
                known.append(step)
    return known or running


def _read_turns(records: TurnRecords, since_ns: int) -> list[Turn]:
    """Return the turns that have lasted beyond some time, in order. One without an end lasts until now."""
    turns = []
    for turn in filter(None, map(records.read, records.names())):
        turn.until_ns = turn.until_ns or time.time_ns()
        if turn.until_ns < since_ns:
            break
        turns.append(turn)
    return turns[::-1]


def _change_time(path: str) -> int:
    """Return when a file last changed. A removal changes the directory."""
    while not os.path.exists(path):
        path = os.path.dirname(path)
    return os.stat(path).st_ctime_ns


def _is_intact(path: str, file: LeftFile) -> bool:
    """Return whether a file has the same content as before, or was only appended to."""
    if file.tail.is_extended_by(path):
        return True
    return bool(file.digest) and os.path.getsize(path) == file.tail.size and hash_file(path).startswith(file.digest)


def accept_overwrites(records: TurnRecords, run: RunIdentity) -> None:
    """Record that a user lets a run continue with the files as they are now. Raises OSError."""
    _acceptance(records, run).write_text(str(time.time_ns()))


def _read_acceptance(records: TurnRecords, run: RunIdentity) -> int:
    try:
        return int(_acceptance(records, run).read_text())
    except OSError, ValueError:
        return 0


def _acceptance(records: TurnRecords, run: RunIdentity) -> Path:
    # A command that continues an async flow does not know its working directory.
    return records.path.parent / f"accepted-{short_digest(run.id)}-{run.started_ms}"
