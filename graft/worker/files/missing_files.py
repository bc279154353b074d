"""The check whether a step uses a file that an earlier step has left, and that it does not get.

The member lists those files (`graft.dispatch.carried_files`). The check runs with the step's privileges, because the
search for the files that a command names opens its scripts.

A step that `stops_if_missing` is also observed: a command by a tracer, and a function by an audit hook. Any other step
is only checked for the files that it names.
"""

from __future__ import annotations

import io
import marshal
import os
import shutil
import zlib
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from glob import has_magic
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from graft.plan.actions import ExecAction, RunAction
from graft.plan.artifacts import SCRATCH_VARIABLE, below_scratch
from graft.plan.error_types import MISSING_FILES
from graft.platform import file_tracing
from graft.utilities.missing_paths import Lack, MissingPaths, with_parents
from graft.worker.assignment import MAX_MISSING_FILES_CHARS, Outcome
from graft.worker.cache.accesses import running
from graft.worker.cache.command_files import CommandFiles
from graft.worker.cache.file_references import FileReference, normalize, role_of
from graft.worker.cache.function_inputs import defaults_of, named_paths
from graft.worker.cache.observed_commands import DEBUGGERS, VARIABLE
from graft.worker.cache.retained_reads import may_open_natively
from graft.worker.failures import StepDeferred, StepFailure, StepStopped
from graft.worker.files.access import AbandonFlag, in_thread
from graft.worker.inputs import field_values
from graft.worker.workspace import MissingFile, Workspace

if TYPE_CHECKING:
    from graft.usercode.functions import PythonFunction
    from graft.worker.attempt import RunningAttempt

MAX_NAMED: Final = 3
MAX_ARGUMENT_VALUES: Final = 1000
UNOBSERVED_HINT: Final = 'if the step does not need them, set `missing_files = "warn"` on the flow'
_FUNCTION_ACCESSES: Final = {"use": "probe", "database": "use", "update": "use", "tree": "list"}
"""The tracer's names for the accesses of `graft.worker.cache.accesses`. A command line may name an output."""


class FileWatch:
    """The observation of an attempt that lacks files. `problem` says why it has to park, once it has to."""

    def __init__(self, attempt: RunningAttempt, missing: Iterable[MissingFile]) -> None:
        workspace = attempt.assignment.workspace
        self.problem = ""
        self.traced_roots: tuple[str, ...] = ()  # as in `CommandObservation`; empty unless a command is traced
        self._attempt = attempt
        self._hint = ""
        self._named: Sequence[MissingFile] = ()  # those that a command passes on, perhaps only to have them written
        self._files = {_locate(workspace, file): file for file in missing if not _is_here(workspace, file)}
        self._lacks: dict[str, Lack] = {path: file.lack for path, file in self._files.items()}
        # A search never gets as far as a file whose directory is absent too.
        for path, file in list(self._files.items()):
            for parent in with_parents(os.path.dirname(path)):
                if os.path.lexists(parent) or not workspace.is_private(parent):
                    break
                self._files.setdefault(parent, file)
                self._lacks.setdefault(parent, "file")
        self._paths = MissingPaths(self._lacks)

    def check_names(self, files: Sequence[MissingFile]) -> None:
        """Stop a step that names some files, before it starts."""
        if files:
            raise StepDeferred(MISSING_FILES, f"the step uses {_describe(files)}")

    def _describe_gap(self, obstacle: str) -> str:
        """Return why a step that cannot be observed has to park, or ""."""
        files = [
            file
            for file in dict.fromkeys(self._files.values())
            if not (file.is_by_product or file.is_passed)
            # A function can hardly name a file in the scratch directory without Graft seeing that.
            if not (file.lack == "unlisted" and self._attempt.python_step is not None)
        ]
        return f"the step cannot be observed, because {obstacle}, and may use {_describe(files)}" if files else ""

    def check_gap(self, obstacle: str) -> None:
        """Stop a step that cannot be observed, before it starts."""
        if problem := self._describe_gap(obstacle):
            raise StepDeferred(MISSING_FILES, problem, UNOBSERVED_HINT)

    def _note(self, kind: str, path: str, *, exists: bool) -> str:
        missing = self._paths.note(kind, path, exists=exists)
        if missing and not self.problem:
            file = _describe([self._files[missing]])
            self.problem = f"the step uses {file}"
            if kind == "list" and os.path.dirname(missing) == path:
                self.problem = f"the step lists the directory that holds {file}"
                self._hint = UNOBSERVED_HINT
        return missing

    def _note_gap(self, obstacle: str) -> None:
        if not self.problem and (problem := self._describe_gap(obstacle)):
            self.problem = problem
            self._hint = UNOBSERVED_HINT

    # Commands

    def start_command(self, command: CommandFiles | None) -> None:
        """Decide whether to trace a command. This blocks. Raises StepDeferred."""
        assignment = self._attempt.assignment
        workspace = assignment.workspace
        references = [] if command is None else list(command.references)
        self._named = list(_find_named(workspace, references))
        if obstacle := _find_obstacle(self._attempt, () if command is None else command.programs):
            self.check_names(self._named)
            self.check_gap(obstacle)
        elif self._lacks:
            self.check_names(list(_find_named(workspace, (item for item in references if item.role != "unknown"))))
            self.check_names([file for file in self._named if file.lack == "unlisted"])
            self.traced_roots = tuple(f"{os.fsdecode(root)}/" for root in (workspace.bundle, workspace.scratch) if root)

    def encode(self) -> bytes:
        """Return the `missing` paths for a tracer."""
        return zlib.compress(marshal.dumps(self._lacks))

    def receive(self, journal: bytes) -> None:
        """Take the journal of a command. This blocks. Raises StepStopped."""
        notes = {}
        searches = Counter[str]()
        stream = io.BytesIO(journal)
        with suppress(EOFError, ValueError):
            while self.traced_roots:
                kind, name, state = marshal.load(stream)
                path = os.fsdecode(name)
                if not path:
                    notes[kind] = state
                elif kind in ("search", "import"):
                    searches[path] += 1 if kind == "search" else -1
                else:
                    self._note(kind, path, exists=state is not None)
        for path in +searches:
            self._note("list", path, exists=True)
        if self._named and notes.keys() & {"blind", "connect"}:  # A server may have opened them.
            self.problem = self.problem or f"the step uses {_describe(self._named)}"
        if self.traced_roots and "traced" not in notes:
            self._note_gap("this system does not allow tracing")
        if "restart" in notes and not self.problem:
            self.problem = f"the step lacks {_describe(self._files.values())}, and cannot be traced: {notes['restart']}"
            self._hint = UNOBSERVED_HINT
        if self.problem:
            raise StepStopped(self.problem)

    # Functions

    def note_access(self, kind: str, path: str, exists: bool) -> None:
        """Note an access that a function is about to make. Any thread may call this. Raises StepStopped."""
        if kind == "spawn":
            self._note_gap("it starts a program or uses a subinterpreter")
        elif not self._note(_FUNCTION_ACCESSES.get(kind, kind), path, exists=exists):
            return
        if self.problem:
            raise StepStopped(self.problem)

    # The outcome

    def conclude(self, outcome: Outcome) -> Outcome:
        """Replace the outcome of a step that has used a missing file, whether it has then succeeded or failed."""
        if outcome.status not in ("succeeded", "failed", "skipped", "timed_out"):
            return outcome
        if (observer := running.get(self._attempt.python_step)) is not None:
            observer.read_journal()  # the accesses of the function's child processes
        if not self.problem and (sought := self._paths.find_sought()):
            self.problem = f"the step uses {_describe([self._files[sought]])}"
        if not self.problem:
            return outcome
        return Outcome("lost", error=self._attempt.record(StepFailure(MISSING_FILES, self.problem, self._hint)))


async def check_start(attempt: RunningAttempt) -> None:
    """Check the files that a command names, and prepare to observe the step. Raises StepFailure."""
    assignment = attempt.assignment
    workspace = assignment.workspace
    action = assignment.node.action
    if workspace.stops_if_missing:
        attempt.file_watch = await in_thread(lambda: FileWatch(attempt, workspace.missing), AbandonFlag())
    if not isinstance(action, (RunAction, ExecAction)):
        return
    fields = field_values(action, attempt.evaluate)
    environment = {**os.environ, **assignment.activation, SCRATCH_VARIABLE: os.fsdecode(workspace.scratch)}

    def check() -> list[MissingFile]:
        command = None
        with suppress(OSError):
            command = CommandFiles(action, fields, assignment.base, environment)
        if isinstance(attempt.file_watch, FileWatch):
            attempt.file_watch.start_command(command)
            return []
        return list(_find_named(workspace, () if command is None else command.references))

    _report(attempt, await in_thread(check, AbandonFlag()))


async def check_arguments(attempt: RunningAttempt, function: PythonFunction, arguments: Mapping[str, Any]) -> None:
    """Check the files that a function's arguments name. Raises StepFailure."""
    base = attempt.assignment.base
    references = []
    for name, value, _ in named_paths({**defaults_of(function), **arguments}, (), MAX_ARGUMENT_VALUES):
        pattern = value if isinstance(value, str) and has_magic(value) else ""
        references.append(FileReference(base if pattern else Path(normalize(base / value)), role_of(name), pattern))
    named = await in_thread(lambda: list(_find_named(attempt.assignment.workspace, references)), AbandonFlag())
    if not isinstance(attempt.file_watch, FileWatch):
        _report(attempt, named)
        return
    attempt.file_watch.check_names(named)
    if attempt.python_step is not None and may_open_natively(attempt.python_step, function):
        attempt.file_watch.check_gap("it uses a library that opens files natively")


def _find_obstacle(attempt: RunningAttempt, programs: Iterable[str]) -> str:
    """Return why a command cannot be traced, or ""."""
    if os.environ.get(VARIABLE) == "off":
        return f"{VARIABLE} is off"
    cache = attempt.assignment.node.cache
    if cache is not None and not cache.observe:
        return "it sets `observe = false`"
    if getattr(attempt.assignment.node.action, "services", ()):
        return "it has services"
    for name in sorted(programs):
        program = shutil.which(name, path=attempt.assignment.activation.get("PATH"))
        if os.path.basename(name) in DEBUGGERS or (program and file_tracing.grants_privileges(program)):
            return f"it runs {name}"
    return file_tracing.find_obstacle()


def _report(attempt: RunningAttempt, files: Sequence[MissingFile]) -> None:
    """Warn about the files that an unobserved step names, or fail it."""
    if not files or attempt.missing_files:
        return
    text = attempt.redact(_describe(files))[:MAX_MISSING_FILES_CHARS]
    if attempt.assignment.workspace.fails_if_missing:
        raise StepFailure("expression", f"the step uses {text}", "keep the steps on one member, with `affinity`")
    attempt.missing_files = text
    attempt.log.note(f"warning: the step uses {text}")


def _describe(files: Iterable[MissingFile]) -> str:
    names = [f"{os.fsdecode(file.path).removeprefix('./')}, which {file.reason}" for file in dict.fromkeys(files)]
    if len(names) > MAX_NAMED:
        names[MAX_NAMED:] = [f"and {len(names) - MAX_NAMED} more"]
    return "; ".join(names).encode(errors="replace").decode()


def _find_named(workspace: Workspace, references: Iterable[FileReference]) -> Iterator[MissingFile]:
    inputs = [reference for reference in references if reference.role != "output"]
    names = {normalize(reference.path / reference.pattern) for reference in inputs}
    directories = {str(parent) for name in names for parent in Path(name).parents}
    searches = [reference for reference in inputs if reference.pattern or reference.includes_directories]
    for file in workspace.missing:
        path = _locate(workspace, file)
        # A search of a directory or a pattern does not mean a tool's directory or a log in it.
        is_found = not (file.is_tool or file.is_by_product) and any(item.covers(path) for item in searches)
        is_named = path in names or path in directories or is_found
        if file.lack == "unlisted":  # Only a search of it is sure to miss something.
            is_named = any(str(item.path) == path for item in searches)
        if is_named and not _is_here(workspace, file):
            yield file


def _locate(workspace: Workspace, file: MissingFile) -> str:
    name = os.fsdecode(file.path)
    rest = below_scratch(name)
    root = os.fsdecode(workspace.bundle if rest is None else workspace.scratch)
    return os.path.normpath(os.path.join(root, name if rest is None else rest))


def _is_here(workspace: Workspace, file: MissingFile) -> bool:
    """Return whether a file is here after all, as for a job that shares the directory of the member that wrote it."""
    path = _locate(workspace, file)
    with suppress(OSError):
        if file.lack == "file":
            return not os.path.isdir(path) and os.stat(path).st_mtime_ns == file.mtime_ns
    return file.lack == "tool" and os.path.isdir(path)
