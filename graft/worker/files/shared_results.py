"""Detect that another run overwrote a file which one step passes to a later one by name.

Local runs share a directory. A run therefore records the content of each file in a step's result: an `output_path`, or
a path that a function returns. A later step that names the file locks it against other runs, and fails if one of them
has changed it, or parks if a failure could start undos. Changes by the user, or by the run's own steps, are no
conflict. For a step that names a directory, see `graft.worker.files.shared_directories`.
"""

from __future__ import annotations

import os
import shlex
from collections.abc import Iterator, Mapping
from contextlib import suppress
from functools import partial
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from graft.plan.actions import ExecAction, RunAction
from graft.plan.artifacts import files_in, is_stored
from graft.plan.error_types import MISSING_FILES
from graft.platform.files import names_matching
from graft.worker.assignment import Assignment
from graft.worker.cache.file_references import FileReference, may_be_path, normalize
from graft.worker.failures import StepDeferred, StepFailure
from graft.worker.files.access import AbandonFlag, in_thread, is_os_safe
from graft.worker.files.file_systems import FileSystems
from graft.worker.files.shared_directories import (
    INCIDENTAL,
    Conflict,
    SharedDirectories,
    append_results,
    locate_results,
)
from graft.worker.files.write_ledger import LedgerEntry, WriteLedger, hash_file

if TYPE_CHECKING:
    from graft.worker.cache.command_files import CommandFiles

MAX_HASHED_BYTES: Final = 64 * 1024**2  # a larger returned file counts as changed whenever another run writes it
MAX_VALUES: Final = 20_000  # searched for file names in one result or argument table
MAX_RETURNED_FILES: Final = 1000  # searched in a directory that a function returns
SHARED_BY_DESIGN: Final = (".db", ".sqlite", ".sqlite3", ".duckdb", *INCIDENTAL)
OTHER_RUN: Final = "another run has "  # starts the title of a conflict
HINT: Final = (
    "concurrent runs share this directory: write the file to `ctx.scratch` or $GRAFT_SCRATCH, or pass the stored file "
    '(the result of `ctx.keep` or `output = "file"`) instead of its name'
)
_LISTING_PROGRAMS: Final = frozenset({"sh", "echo", "true", "test", "[", "ls", "du", "find", "stat", "tree", "chmod"})
"""A command that consists of these may list or clean a directory without reading its files."""


class SharedInputs(NamedTuple):
    """The results of other nodes that a step names, by themselves or through their directories."""

    files: Mapping[str, LedgerEntry]
    directories: SharedDirectories | None


class SharedResults:
    """The shared files of a run, as one attempt sees them."""

    def __init__(self, assignment: Assignment, ledger: WriteLedger, file_systems: FileSystems) -> None:
        self._assignment, self._ledger, self._access = assignment, ledger, file_systems.access

    async def record(self, result: Any, since_ns: int, *, has_paths: bool, declared: str) -> None:
        """Record the originals of a result's stored files and, with `has_paths`, the files that its strings name.

        `declared` is the directory that the step's `output_path` names, or "".
        """
        stored = self._originals(result)
        returned = self._named_in(result) if has_paths else set()
        entries: dict[str, LedgerEntry] = {}

        def add(file: str, digest: str | None) -> None:
            # Only a declared directory lists shared files, which would otherwise look like another run's additions.
            is_shared = file.endswith(SHARED_BY_DESIGN)
            if digest is not None and (declared or not is_shared):
                entries[file] = self._ledger.entry(os.stat(file).st_ctime_ns, digest)
                if not is_shared:
                    self._ledger.put(file, entries[file], is_result=True)

        def add_files() -> list[str]:
            for file, digest in stored.items():
                with suppress(OSError):
                    add(file, digest)
            for file in filter(os.path.isfile, returned):
                with suppress(OSError):
                    add(file, self._returned_digest(file, since_ns))
            flush()
            return [path for path in returned if os.path.isdir(path) and not self._contains_flow(path)]

        def add_directories() -> None:
            for directory in directories:
                for file in islice(FileReference(Path(directory), "output").files(), MAX_RETURNED_FILES):
                    with suppress(OSError):
                        if os.stat(file).st_ctime_ns >= since_ns:  # The older files are not this step's.
                            add(file, self._returned_digest(file, since_ns))
            flush()

        def flush() -> None:
            if entries:
                append_results(self._assignment.workspace, "" if self._contains_flow(declared) else declared, entries)
                entries.clear()

        directories = await self._access([*stored, *returned], add_files)
        if directories:  # Walking them may take long, so it always gets a thread.
            await in_thread(add_directories, AbandonFlag())

    def _contains_flow(self, directory: str) -> bool:
        return self._assignment.base.is_relative_to(directory)

    def _originals(self, value: Any) -> dict[str, str]:
        files = (file for file in files_in(value) if is_os_safe(file["path"]))
        return {normalize(self._assignment.base / file["path"]): file["sha256"] for file in files}

    def _named_in(self, value: Any) -> set[str]:
        """Return the strings in a JSON value that may name shared files, as absolute paths."""
        pending, names = [value], set()
        for part in islice(pending, MAX_VALUES):
            if isinstance(part, str):
                names.add(part)
            elif isinstance(part, (list, dict)) and not is_stored(part):
                pending += part.values() if isinstance(part, dict) else part
        files = (os.path.abspath(name) for name in names if may_be_path(name) and is_os_safe(name))
        return {file for file in files if not self._assignment.workspace.is_private(file)}

    def _returned_digest(self, file: str, since_ns: int) -> str | None:
        """Return the digest to record for a file if a step wrote it. Any other is an input of the flow."""
        status, last_write = os.stat(file), self._ledger.get(file)
        if status.st_ctime_ns >= since_ns and (not last_write or last_write.ctime_ns != status.st_ctime_ns):
            self._ledger.put(file, last_write := self._ledger.entry(status.st_ctime_ns))
        if last_write is None:
            return None
        return hash_file(file) if status.st_size <= MAX_HASHED_BYTES else ""

    async def has_any(self) -> bool:
        """Return whether the run has recorded a file. If not, no step's inputs need to be searched."""
        journal = locate_results(self._assignment.workspace)
        return await self._access([journal], partial(os.path.exists, journal))

    async def read_by(self, inputs: Mapping[str, Any]) -> SharedInputs:
        """Return the recorded files of other nodes that the attempt names. `inputs` holds its evaluated fields."""
        assignment = self._assignment
        action = assignment.node.action
        files = self._named_in(inputs.get("with_"))
        directories: dict[str, bool] = {}

        patterns: list[FileReference] = []

        def search_command() -> None:
            from graft.worker.cache.command_files import CommandFiles

            assert isinstance(action, (RunAction, ExecAction))
            command = CommandFiles(action, inputs, assignment.base, os.environ | assignment.activation)
            files.update(command.operands())
            directories.update(_named_directories(command))
            if not command.programs <= _LISTING_PROGRAMS:
                inputs_named = (item for item in command.references if item.role != "output" and not item.is_guess)
                patterns.extend(item for item in inputs_named if item.pattern)

        def look_up() -> dict[str, LedgerEntry | None]:
            directories.update(dict.fromkeys(filter(os.path.isdir, files), True))
            return {file: self._ledger.get(file, is_result=True) for file in files if os.path.isfile(file)}

        if isinstance(action, (RunAction, ExecAction)):
            with suppress(OSError):
                await in_thread(search_command, AbandonFlag())
        files -= self._originals(inputs).keys()  # it has private copies
        entries = await self._access(files, look_up)
        results = {file: entry for file, entry in entries.items() if entry and entry.writer != self._ledger.writer}
        if not (directories or patterns):
            return SharedInputs(results, None)
        if assignment.undoes_key:  # An undo most likely removes the directory.
            directories = dict.fromkeys(directories, False)
        search = partial(SharedDirectories, assignment.workspace, self._ledger, directories, patterns)
        return SharedInputs(results, await in_thread(search, AbandonFlag()))

    async def verify(self, inputs: SharedInputs) -> str:
        """Raise StepFailure if another run has changed the inputs, which the caller has locked, or return a warning."""
        conflict = (
            await self._access(inputs.files, partial(self._find_conflict, inputs.files)) if inputs.files else None
        )
        if conflict is None and inputs.directories is not None:
            conflict = await in_thread(inputs.directories.find_conflict, AbandonFlag())
        if conflict is None:
            return ""
        base = self._assignment.base
        name = conflict.file.removeprefix(f"{base}/").removeprefix(f"{os.path.realpath(base)}/")  # noqa: ASYNC240
        title = f"{OTHER_RUN}{conflict.event} {name}"
        if not conflict.is_fatal:
            return f"{title}, which this step may read".encode(errors="replace").decode()
        title += " to a directory that this step reads" if conflict.event == "added" else ", which this step reads"
        remedy = "remove its files and retry"
        if conflict.event != "added":
            if not self._assignment.workspace.parks_at_conflicts:
                raise StepFailure("expression", title, HINT)
            retry = f"graft retry {shlex.quote(self._assignment.run_id)}"
            remedy = f"repeat the writer with `{retry} --stale rerun`, or else cancel and use `{retry} --from STEP`"
        raise StepDeferred(MISSING_FILES, title, f"once that run is over, {remedy}; {HINT}")

    def _find_conflict(self, files: Mapping[str, LedgerEntry]) -> Conflict | None:
        for file, ours in sorted(files.items()):
            with suppress(OSError):  # the step reports a missing file
                if self._ledger.is_overwritten(file, ours):
                    return Conflict(file, "overwritten", is_fatal=True)
        return None


def _named_directories(command: CommandFiles) -> Iterator[tuple[str, bool]]:
    """Yield the directories that a command names, each with whether it probably reads their files."""
    may_read = not command.programs <= _LISTING_PROGRAMS
    # A literal name comes last, so that it overrides a guess.
    for reference in sorted(command.references, key=lambda reference: not reference.is_guess):
        if reference.role != "output" and reference.includes_directories:
            names = names_matching(reference.path, reference.pattern) if reference.pattern else [""]
            paths = filter(os.path.isdir, (os.path.join(reference.path, name) for name in names))
            yield from ((path, may_read and not reference.is_guess) for path in paths)
