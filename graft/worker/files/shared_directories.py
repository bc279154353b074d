"""Detect that another run has changed a directory which one step passes to a later one by name.

A directory stands for the results that the run has recorded under it (`graft.worker.files.shared_results`). Naming a
directory does not prove that a step reads each of its files, so the step is stopped only if it names a declared output
directory, or one inside it, in which another run has changed a file. Any other conflict is a warning.

The names of ledger entries are digests, so a run also lists its results in a journal. Everything here blocks.
"""

from __future__ import annotations

import json
import os
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, Literal, NamedTuple

from attrs import evolve

from graft.worker.cache.file_references import FileReference
from graft.worker.files.write_ledger import LedgerEntry, WriteLedger
from graft.worker.workspace import Workspace

INCIDENTAL: Final = (".log", ".lock")  # They differ between runs that have the same results.
_JOURNAL: Final = "results"


class Conflict(NamedTuple):
    file: str
    event: Literal["overwritten", "removed", "added"]
    is_fatal: bool


def locate_results(workspace: Workspace) -> str:
    """Return the path of the journal, which exists once the run has a file among its results."""
    return os.path.join(workspace.ledger, _JOURNAL)


def append_results(workspace: Workspace, declared: str, results: Mapping[str, LedgerEntry]) -> None:
    """List the files of one result. `declared` is the directory that its `output_path` names, or "". Raises OSError."""
    files = {os.path.realpath(file): entry for file, entry in results.items()}
    # Unlike msgspec, `json` can escape any file name.
    line = json.dumps([declared and os.path.realpath(declared), files])
    os.makedirs(workspace.ledger, exist_ok=True)
    with open(locate_results(workspace), "ab", buffering=0) as journal:
        journal.write(f"\n{line}".encode())


def _read_results(workspace: Workspace) -> Iterator[tuple[str, dict[str, LedgerEntry]]]:
    with suppress(OSError), open(locate_results(workspace), "rb") as journal:
        for line in journal:
            with suppress(ValueError):  # A crash has cut the line short.
                declared, files = json.loads(line)
                yield declared, {file: LedgerEntry(*entry) for file, entry in files.items()}


class SharedDirectories:
    """The results of other nodes under the directories that a step names.

    `named` tells for each directory whether the step probably reads the files in it. It reads the matches of
    `patterns`, which count here only in a declared directory.

    Attributes:
        protected: The directories in which a conflict stops the step, and which it therefore locks.
    """

    def __init__(
        self,
        workspace: Workspace,
        ledger: WriteLedger,
        named: Mapping[str, bool],
        patterns: Sequence[FileReference] = (),
    ) -> None:
        self._patterns = patterns
        self._declared: set[str] = set()
        self._workspace = workspace
        self._ledger = ledger
        self._results: dict[str, LedgerEntry] = {}
        self._named_results: set[str] = set()  # those under the named directories
        self._outputs: set[str] = set()  # the named parts of declared directories
        self.protected: set[str] = set()
        directories = {os.path.join(os.path.realpath(path), ""): is_read for path, is_read in named.items()}
        prefixes = tuple(directories)
        for declared, files in _read_results(workspace):
            if declared and any(entry.writer != ledger.writer for entry in files.values()):
                self._declared.add(os.path.join(declared, ""))
            results = {file: entry for file, entry in files.items() if file.startswith(prefixes)}
            self._results |= files
            self._named_results.update(results)
            if declared and any(entry.writer != ledger.writer for entry in results.values()):
                inside = [path for path in directories if path.startswith(os.path.join(declared, ""))]
                self._outputs.update(inside)
                self.protected.update(path for path in inside if directories[path])

    def find_conflict(self) -> Conflict | None:
        """Return the most serious conflict. The caller has locked the `protected` directories."""

        def rank(conflict: Conflict) -> tuple[bool, bool, str]:
            return not conflict.is_fatal, conflict.event == "added", conflict.file

        return min(self._conflicts(), key=rank, default=None)

    def _conflicts(self) -> Iterator[Conflict]:
        protected = tuple(self.protected)
        for file in self._named_results:
            if event := self._find_change(file):
                yield Conflict(file, event, file.startswith(protected))
        for directory in self._outputs:
            is_fatal = self._workspace.stops_if_missing and directory in self.protected
            for file in filter(self._is_added, FileReference(Path(directory), "input").files()):
                yield Conflict(file, "added", is_fatal)
        for pattern in self._patterns if self._declared else ():
            yield from self._conflicts_in(evolve(pattern, path=Path(os.path.realpath(pattern.path))))

    def _conflicts_in(self, pattern: FileReference) -> Iterator[Conflict]:
        declared = tuple(self._declared)
        parent = os.path.join(pattern.path, "")
        for file in self._results:
            event = file.startswith(parent) and file.startswith(declared) and self._find_change(file)
            if event and pattern.covers(file):
                yield Conflict(file, event, self._workspace.stops_if_missing)
        for file in map(os.path.realpath, pattern.files()):
            if file.startswith(declared) and self._is_added(file):
                yield Conflict(file, "added", self._workspace.stops_if_missing)

    def _find_change(self, file: str) -> Literal["overwritten", "removed"] | None:
        """Return what another run has done to the result of another node."""
        ours = self._results[file]
        if ours.writer == self._ledger.writer or file.endswith(INCIDENTAL):
            return None
        try:
            if os.stat(file).st_ctime_ns != ours.ctime_ns and self._ledger.is_overwritten(file, ours):
                return "overwritten"
        except OSError:
            if self._ledger.is_removed(file):
                return "removed"
        return None

    def _is_added(self, file: str) -> bool:
        """Return whether another run has put a file there since this one started."""
        with suppress(OSError):
            if file not in self._results and (ctime_ns := os.stat(file).st_ctime_ns) >= self._workspace.since_ns:
                last_write = self._ledger.get(file)
                return last_write is not None and last_write.run != self._ledger.run and last_write.ctime_ns == ctime_ns
        return False
