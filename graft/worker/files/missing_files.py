"""The check whether a step uses a file that an earlier step has left on another member, and that it does not get.

The member lists those files (`graft.dispatch.carried_files`). The check runs with the step's privileges, because the
search for the files that a command names opens its scripts.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from glob import has_magic
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from graft.ids import KeyParts
from graft.plan.actions import ExecAction, RunAction
from graft.plan.artifacts import SCRATCH_VARIABLE, below_scratch
from graft.worker.assignment import MAX_MISSING_FILES_CHARS
from graft.worker.cache.command_files import CommandFiles
from graft.worker.cache.dependencies import input_paths
from graft.worker.cache.file_references import FileReference, normalize, role_of
from graft.worker.cache.function_inputs import defaults_of, named_paths
from graft.worker.failures import StepFailure
from graft.worker.files.access import AbandonFlag, in_thread
from graft.worker.inputs import field_values
from graft.worker.workspace import MissingFile, Workspace

if TYPE_CHECKING:
    from graft.usercode import PythonFunction
    from graft.worker.attempt import RunningAttempt

MAX_NAMED: Final = 3
MAX_ARGUMENT_VALUES: Final = 1000
KEEP_TOGETHER: Final = "keep the steps on one member, with `affinity`"
HINT: Final = f'pass such a file as a result, with `output = "file"`, or {KEEP_TOGETHER}'


async def check_command(attempt: RunningAttempt) -> None:
    """Check the files that a command names. Raises StepFailure."""
    assignment = attempt.assignment
    action = assignment.node.action
    if not isinstance(action, (RunAction, ExecAction)):
        return
    fields = field_values(action, attempt.evaluate)
    environment = {**os.environ, SCRATCH_VARIABLE: os.fsdecode(assignment.workspace.scratch)}

    def references() -> Iterator[FileReference]:
        with suppress(OSError):
            yield from CommandFiles(action, fields, assignment.base, environment).references

    await _check(attempt, references())


async def check_arguments(attempt: RunningAttempt, function: PythonFunction, arguments: Mapping[str, Any]) -> None:
    """Check the files that a function's arguments name. Raises StepFailure."""
    base = attempt.assignment.base
    references = []
    for name, value, _ in named_paths({**defaults_of(function), **arguments}, (), MAX_ARGUMENT_VALUES):
        pattern = value if isinstance(value, str) and has_magic(value) else ""
        references.append(FileReference(base if pattern else Path(normalize(base / value)), role_of(name), pattern))
    await _check(attempt, references)


async def check_dependencies(attempt: RunningAttempt, dependencies: KeyParts) -> None:
    """Check the files that a cached step was seen to use. Raises StepFailure."""
    assignment = attempt.assignment
    paths = input_paths(dependencies, str(assignment.base), os.fsdecode(assignment.workspace.scratch))
    references = (FileReference(Path(path), "input", "*" * is_listed, False) for path, is_listed in paths)
    await _check(attempt, references)


async def _check(attempt: RunningAttempt, references: Iterable[FileReference]) -> None:
    workspace = attempt.assignment.workspace
    used = await in_thread(lambda: list(_find_used(workspace, references)), AbandonFlag())
    if not used or attempt.missing_files:
        return
    names = [f"{os.fsdecode(file.path).removeprefix('./')}, which {file.reason}" for file in used[:MAX_NAMED]]
    if len(used) > MAX_NAMED:
        names.append(f"and {len(used) - MAX_NAMED} more")
    text = attempt.redact("; ".join(names).encode(errors="replace").decode())[: MAX_MISSING_FILES_CHARS - 200]
    hint = HINT if any(file.may_be_result for file in used) else KEEP_TOGETHER
    if workspace.fails_if_missing:
        raise StepFailure("expression", f"the step uses {text}", hint)
    attempt.missing_files = f"{text}; {hint}"
    attempt.log.note(f"warning: the step uses {attempt.missing_files}")


def _find_used(workspace: Workspace, references: Iterable[FileReference]) -> Iterator[MissingFile]:
    inputs = [reference for reference in references if reference.role != "output"]
    names = {normalize(reference.path / reference.pattern) for reference in inputs}
    directories = {str(parent) for name in names for parent in Path(name).parents}
    # A search of a directory or a pattern does not mean a tool's directory in it.
    searches = [reference for reference in inputs if reference.pattern or reference.includes_directories]
    for file in workspace.missing:
        name = os.fsdecode(file.path)
        rest = below_scratch(name)
        root = os.fsdecode(workspace.bundle if rest is None else workspace.scratch)
        path = os.path.normpath(os.path.join(root, name if rest is None else rest))
        is_named = path in names or path in directories
        if (is_named or (not file.is_tool and any(item.covers(path) for item in searches))) and not _has(path, file):
            yield file


def _has(path: str, file: MissingFile) -> bool:
    """Return whether a file is here after all, as for a job that shares the directory of the member that wrote it."""
    try:
        return file.is_tool == os.path.isdir(path) and (file.is_tool or os.stat(path).st_mtime_ns == file.mtime_ns)
    except OSError:
        return False
