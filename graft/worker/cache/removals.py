"""Detection of a run's own cleanup: which step has removed a file that an earlier step recorded?

A script or a function can remove files that it does not name. So each step checks, when it starts and when it ends,
which of the run's recorded files still exist. One that went in between counts as removed by that step.

The list is a journal next to the run's scratch directory, because a resumed or retried run continues in another
process. A run that succeeds loses that directory, but can still be retried, so removals are also copied to a file that
expires with the write ledger. Neither is synced: a removal that goes unnoticed costs a warning at worst. Everything
here blocks.
"""

from __future__ import annotations

import os
import threading
from collections import defaultdict
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Final

import msgspec

MAX_PROBED_NAMES: Final = 16  # For more names in one directory, listing it is faster.

_Entry = tuple[str, list[bytes]]
"""The path of a step with the files that it has removed, or "" with files that a step has recorded."""


class KnownFiles:
    """The files that the steps of one run have recorded. Thread-safe. `locate_copy` may raise OSError."""

    def __init__(self, journal: str, locate_copy: Callable[[], str], *, is_retried: bool) -> None:
        self._journal = journal
        self._locate_copy = locate_copy
        self._lock = threading.Lock()
        self._present = defaultdict[str, set[str]](set)  # the names in each directory
        self._gone: list[str] = []  # in the order in which they were found missing
        self._removed = defaultdict[str, set[str]](set)  # by the path of the step
        self._is_loaded = not (is_retried or os.path.exists(journal))
        self.count = 0  # of the files that are present

    def files_to_check(self, step: str, limit: int) -> list[str] | None:
        """Return the files that `begin` or `removed_by` would access, or None if they may exceed `limit`."""
        if not self._is_loaded or self._gone or self.count > limit or step in self._removed:
            return None
        if not self.count:
            return []
        with self._lock:
            return [os.path.join(directory, name) for directory, names in self._present.items() for name in names]

    def add(self, files: Iterable[str]) -> None:
        with self._lock:
            self._load()
            self._append("", list(filter(self._remember, files)))

    def begin(self) -> int:
        """Note which files are missing before a step starts, and return the mark for `removed_by`."""
        with self._lock:
            self._sweep()
            return len(self._gone)

    def take_missing(self) -> list[str]:
        """Return the files that have gone since any step last checked."""
        with self._lock:
            mark = len(self._gone)
            self._sweep()
            return self._gone[mark:]

    def removed_by(self, step: str, mark: int) -> list[str]:
        """Return the files that went since `mark`, or during an earlier attempt of the step, and are still missing."""
        with self._lock:
            self._sweep()
            if gone := self._gone[mark:]:
                self._append(step, gone)
                self._removed[step].update(gone)
            return sorted(file for file in self._removed.get(step, ()) if not os.path.lexists(file))

    def _remember(self, file: str) -> bool:
        """Add a file, and return whether it is new."""
        directory, name = os.path.split(file)
        is_new = name not in self._present[directory]
        self._present[directory].add(name)
        self.count += is_new
        return is_new

    def _sweep(self) -> None:
        self._load()
        for directory, names in self._present.items():
            missing = _missing(directory, names)
            names -= missing
            self.count -= len(missing)
            self._gone += (os.path.join(directory, name) for name in missing)

    def _load(self) -> None:
        if self._is_loaded:
            return
        self._is_loaded = True
        self._read(self._journal)
        with suppress(OSError):
            self._read(self._locate_copy())

    def _read(self, path: str) -> None:
        with suppress(OSError, msgspec.DecodeError), open(path, "rb") as journal:
            while size := int.from_bytes(journal.read(4)):
                step, names = msgspec.msgpack.decode(journal.read(size), type=_Entry)
                for file in map(os.fsdecode, names):
                    if step:
                        self._removed[step].add(file)
                    else:
                        self._remember(file)

    def _append(self, step: str, files: list[str]) -> None:
        if not files:
            return
        entry = msgspec.msgpack.encode((step, list(map(os.fsencode, files))))
        with suppress(OSError):
            _write_entry(self._journal, entry)
            if step:
                _write_entry(self._locate_copy(), entry)


def _write_entry(path: str, entry: bytes) -> None:
    if not os.path.exists(path):
        os.makedirs(os.path.dirname(path), exist_ok=True)
    with open(path, "ab", buffering=0) as journal:
        journal.write(len(entry).to_bytes(4) + entry)


def _missing(directory: str, names: set[str]) -> set[str]:
    if len(names) > MAX_PROBED_NAMES:
        with suppress(OSError):
            return names.difference(os.listdir(directory))
    return {name for name in names if not os.path.lexists(os.path.join(directory, name))}
