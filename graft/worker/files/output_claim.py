"""An attempt's claim to its output paths: it locks them, and tells its run's files from leftovers.

Leftovers are recognized, never deleted or moved: they may be the user's files, or the step's input. A file counts as
written if its inode or ctime changed, which also holds when the content and the mtime stay the same.
"""

from __future__ import annotations

import os
import re
import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final, Literal, NamedTuple

import trio

from graft.plan.actions import Action, ExecAction, RunAction
from graft.worker.assignment import Assignment
from graft.worker.failures import StepFailure
from graft.worker.files.access import AbandonFlag, in_thread
from graft.worker.files.appends import FileTail
from graft.worker.files.file_clock import file_clock_ns, is_current_tick, wait_for_file_clock
from graft.worker.files.output_locks import INHERITED, LockRequest, OutputLock
from graft.worker.files.output_paths import OutputPath, Region
from graft.worker.files.write_ledger import REMOVED, LedgerEntry, WriteLedger, short_digest

if TYPE_CHECKING:
    from graft.worker.resources import WorkerResources

RECORD_SECONDS: Final = 10.0  # the longest that a hanging file system delays the end of an attempt
_READ_ONLY_COMMAND: Final = re.compile(r"\s*(?:(?:/usr)?/bin/)?(?:true|:|test|\[|ls|stat|wc)(?: [^;&|>`(\n]*)?\s*")


class FileVersion(NamedTuple):
    inode: int
    ctime_ns: int


def _version(file: str) -> FileVersion:
    status = os.stat(file)
    return FileVersion(status.st_ino, max(status.st_ctime_ns, os.lstat(file).st_ctime_ns))


def _versions(paths: Iterable[OutputPath]) -> dict[str, FileVersion]:
    versions = {}
    for path in paths:
        for file in path.files():
            with suppress(OSError):
                versions[file] = _version(file)
    return versions


def _regions(paths: Iterable[OutputPath]) -> tuple[Region, ...]:
    return tuple(region for path in paths for region in path.regions())


class ClaimedPaths(NamedTuple):
    """The paths of a claim. For their meaning see `LockRequest`."""

    declared: Sequence[OutputPath]
    returned: Sequence[OutputPath]
    read: Sequence[OutputPath]


def writes_nothing(action: Action) -> bool:
    """Return whether a step exists only to store files that are already there, as `run = "true"` does."""
    match action:
        case RunAction(command=command) | ExecAction(argv=("list", ("const", str(command)), *_)):
            return _READ_ONLY_COMMAND.fullmatch(command) is not None
    return False


class OutputClaim:
    """The claim of one attempt. `release` must follow `acquire`, even if that fails. Raises OSError.

    `build_inputs` describes the inputs of an incremental command, and is empty for other steps. `appends_to` tells
    whether the step's code appends to a file.
    """

    def __init__(
        self,
        assignment: Assignment,
        resources: WorkerResources,
        paths: ClaimedPaths,
        build_inputs: str,
        appends_to: Callable[[str], bool],
    ) -> None:
        self._assignment, self._resources, self._claimed, self._build_inputs = (
            assignment,
            resources,
            paths,
            build_inputs,
        )
        self._paths = (*paths.declared, *paths.returned)
        files = [os.path.join(path.directory, path.name) for path in (*self._paths, *paths.read)]
        self._files = None if any(path.is_pattern for path in self._paths) else files
        self._ledger = WriteLedger(resources.output_locks.directory(), assignment)
        self._run, self._writer = self._ledger.run, self._ledger.writer
        self._owner = f"{assignment.run_id}/{assignment.path}"
        # What its entries hash. The items of a map are one `writer`, and this tells them apart.
        self._signature = build_inputs or self._owner
        self._requested_ns = self._granted_ns = time.time_ns()
        self._lock: OutputLock | None = None
        self._before: dict[str, FileVersion] | None = None
        self._tails: dict[str, FileTail] = {}
        self._appends_to = appends_to

    async def acquire(self, function: str, on_wait: Callable[[str], None]) -> None:
        """Wait for the lock, and note which files exist already. For `function` see `LockRequest`."""
        access = self._resources.file_systems.access
        regions, returned, read = await access(self._files, lambda: list(map(_regions, self._claimed)))
        request = LockRequest(self._run, self._writer, self._owner, self._paths, regions, function, returned, read)
        lock = self._lock = await self._resources.output_locks.acquire(request, on_wait)
        self._resources.background.start_soon(lock.send_heartbeats)
        self._granted_ns = time.time_ns()
        if lock.abandoned:
            await in_thread(lambda: self._record_abandoned(lock), AbandonFlag())
        if self._ledger.needs_pruning():
            await in_thread(self._ledger.prune, AbandonFlag())
        self._before = await access(self._files, self._snapshot)
        timestamps = [max((version.ctime_ns for version in self._before.values()), default=0)]
        if function or not any(self._claimed):  # `check_uncontested` goes by the time alone
            timestamps.append(self._granted_ns)
        for timestamp_ns in filter(is_current_tick, timestamps):
            await in_thread(partial(wait_for_file_clock, timestamp_ns), AbandonFlag())

    def _snapshot(self) -> dict[str, FileVersion]:
        declared = _versions(self._claimed.declared)
        for file in declared:
            with suppress(OSError):
                self._tails[file] = FileTail.read(file, os.path.getsize(file))
        return declared | _versions(self._claimed.returned)

    def _record_abandoned(self, lock: OutputLock) -> None:
        for dead in lock.abandoned:
            for file, version in _versions(dead.request.paths).items():
                if file_clock_ns(dead.from_ns) <= version.ctime_ns <= dead.until_ns:
                    run, writer, owner = dead.request.run, dead.request.writer, dead.request.owner
                    self._ledger.put(file, LedgerEntry(version.ctime_ns, run, writer, short_digest(owner)))

    @property
    def variables(self) -> dict[str, str]:
        """The environment that lets a nested `graft run` write to the same paths."""
        assert self._lock is not None
        return {INHERITED: f"{os.environ.get(INHERITED, '')} {self._lock.path.name}".strip()}

    def leftovers(self, files: Sequence[str], *, is_result: bool) -> set[str]:
        """Return those of the matches of one output path that are not this run's. Blocks. Raises StepFailure."""
        if is_result:
            self.check_not_appended(files)
        node, workspace = self._assignment.node, self._assignment.workspace
        only_stores = writes_nothing(node.action)
        if only_stores and not (node.needs or node.after):  # the files are inputs of the flow
            return set()
        if is_result and self._build_inputs:
            files = [file for file in files if not self._is_up_to_date(file)]
        origins = {file: self._origin(file) for file in files}
        # Old files may be inputs too, or the work of a step whose result was reused, unless the run wrote new ones.
        takes_old = (only_stores or workspace.follows_reuse) and "ours" not in origins.values()
        return {file for file, origin in origins.items() if origin == "foreign" or (origin == "old" and not takes_old)}

    def _is_up_to_date(self, file: str) -> bool:
        """Trust an incremental command, unless a step with other inputs wrote the file."""
        entry = self._ledger.get(file)
        with suppress(OSError):
            if entry is not None and entry.ctime_ns == _version(file).ctime_ns:
                return entry.digest == short_digest(self._build_inputs)
        return True

    def _origin(self, file: str) -> Literal["ours", "foreign", "old"]:
        """Classify a file as written by this attempt or an earlier step, by another attempt, or before the run."""
        try:
            version, workspace = _version(file), self._assignment.workspace
        except OSError:  # reading it reports the error
            return "ours"
        if self._before is None or self._before.get(file) != version:
            return "foreign" if self._extended_foreign_entry(file) else "ours"
        if self._requested_ns < version.ctime_ns:  # written while this attempt waited
            return "foreign"
        entry = self._ledger.get(file)
        if entry is not None and entry.ctime_ns == version.ctime_ns:
            is_earlier_step = entry.run == self._run and (entry.writer != self._writer or self._assignment.is_check)
            return "ours" if is_earlier_step else "foreign"
        return "old" if version.ctime_ns < workspace.since_ns and not workspace.in_scratch(file) else "ours"

    def _extended_entry(self, file: str) -> LedgerEntry | None:
        """Return the entry of a file's last writer if this attempt has extended the file as that one left it."""
        if not (self._before and file in self._tails and self._tails[file].is_extended_by(file)):
            return None
        entry = self._ledger.get(file)
        return entry if entry is not None and entry.ctime_ns == self._before[file].ctime_ns else None

    def _extended_foreign_entry(self, file: str) -> LedgerEntry | None:
        """Return the entry of another run if this attempt appended to the file as that run left it."""
        entry = self._extended_entry(file)
        if entry is None or entry.run == self._run:
            return None
        is_reused = self._assignment.workspace.follows_reuse and entry.writer != self._writer
        return entry if not is_reused and self._appends_to(file) else None

    def _extends_earlier_attempt(self, file: str) -> bool:
        """Return whether this attempt appended to the file as an earlier attempt at the same step left it."""
        # After `graft.restart`, a new step has the path of an old one.
        is_repeat = self._assignment.attempt > 1 or self._assignment.is_restart
        is_strict = self._assignment.dataflow.strictness != "lenient"
        if not (is_repeat and is_strict) or (entry := self._extended_entry(file)) is None:
            return False
        return entry == self._ledger.entry(entry.ctime_ns, self._signature) and self._appends_to(file)

    def check_not_appended(self, files: Iterable[str]) -> None:
        """Raise StepFailure if a file starts with the output of another run or of an earlier attempt. Blocks."""
        for file in files:
            if self._extended_foreign_entry(file):
                writer = "another run"
            elif self._extends_earlier_attempt(file):
                writer = "an earlier attempt"
            else:
                continue
            raise StepFailure(
                "output_schema",
                f"the step appended to {os.path.relpath(file, self._assignment.base)}, which {writer} wrote",
                "let the step empty the file first; to keep what is there, let the step `touch` the file first",
            )

    def check_uncontested(self, file: Path) -> None:
        """Raise StepFailure if `file` is not locked, and another step wrote and kept it while this one ran. Blocks."""
        if any(Path(path.directory, path.name) == file for path in self._claimed.declared):
            return
        ours = LedgerEntry(_version(str(file)).ctime_ns, self._run, short_digest(self._assignment.path))
        if ours.ctime_ns <= self._granted_ns:
            return
        theirs = self._ledger.exchange(str(file), ours)
        if theirs is not None and theirs[1:] != ours[1:] and theirs.ctime_ns > self._granted_ns:
            raise StepFailure(
                "output_schema",
                f"another step wrote and stored {file} while this one ran",
                "give each step its own file name, or list the file in `artifacts` so that the steps take turns",
            )

    async def release(self) -> None:
        """Record what the attempt wrote, however it ended, and unlock its paths."""
        if self._lock is None:
            return
        try:
            with trio.move_on_after(RECORD_SECONDS, shield=True), suppress(OSError):
                await self._resources.file_systems.access(self._files, self._record_writes)
        finally:
            self._lock.release()

    def _record_writes(self) -> None:
        if self._before is not None:
            after = _versions(self._paths)
            for file in self._before.keys() - after.keys():
                self._ledger.put(file, LedgerEntry(0, self._run, REMOVED))
            for file, version in after.items() - self._before.items():
                if foreign := self._extended_foreign_entry(file):  # a retry must not take the file for its run's
                    self._ledger.put(file, foreign._replace(ctime_ns=version.ctime_ns))
                elif (entry := self._ledger.entry(version.ctime_ns, self._signature)) != self._ledger.get(file):
                    self._ledger.put(file, entry)
