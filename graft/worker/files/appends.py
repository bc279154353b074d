"""Recognize that a step appended to a file instead of replacing it. Everything here blocks.

Both the file and the step's code must show it. The file alone cannot, because `seq 6 > f` extends the output of
`seq 2 > f`. The code alone cannot, because a program that it calls may have replaced the file first.
"""

from __future__ import annotations

import inspect
import os
import re
import zlib
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import lru_cache
from tokenize import TokenError
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from graft.plan.actions import ExecAction, RunAction
from graft.plan.artifacts import SCRATCH_VARIABLE
from graft.platform.files import read_file
from graft.worker.assignment import ANY_FILE, MAX_WRITTEN_PATHS, Assignment
from graft.worker.cache.file_references import normalize
from graft.worker.workspace import SCRATCH_ROOT

if TYPE_CHECKING:
    from graft.worker.cache.command_files import CommandFiles

TAIL_BYTES: Final = 16 * 1024
_MODE: Final = r"""(?:open\((?:.*, *)?|mode *= *)["']{}[bt+]*["']"""
_APPENDS: Final = re.compile(_MODE.format("a"))
_PREPARES: Final = re.compile(
    _MODE.format("w") + r"|\b(?:unlink|remove|rmtree|truncate|touch|write_text|write_bytes)\("
)


class FileTail(NamedTuple):
    """The size of a file, and a checksum of its last bytes."""

    size: int
    checksum: int

    @classmethod
    def read(cls, file: str, size: int) -> FileTail:
        with open(file, "rb", buffering=0) as stream:
            return cls(size, zlib.crc32(os.pread(stream.fileno(), min(size, TAIL_BYTES), max(0, size - TAIL_BYTES))))

    def is_extended_by(self, file: str) -> bool:
        with suppress(OSError):
            return 0 < self.size < os.path.getsize(file) and self.read(file, self.size) == self
        return False


class Appends:
    """The files to which a step appears to append, without resetting or touching them first."""

    def __init__(self, assignment: Assignment, inputs: Mapping[str, Any], function: Callable[..., Any] | None) -> None:
        self._assignment = assignment
        self._command: CommandFiles | None = None
        self._has_python_appends = False
        action = assignment.node.action
        with suppress(OSError, TypeError, SyntaxError, TokenError):  # There is no source, or it has been edited.
            if function is not None:
                self._has_python_appends = _function_appends(function)
            elif isinstance(action, (RunAction, ExecAction)):
                from graft.worker.cache.command_files import CommandFiles

                environment = {**os.environ, SCRATCH_VARIABLE: os.fsdecode(assignment.workspace.scratch)}
                command = self._command = CommandFiles(action, inputs, assignment.base, environment)
                scripts = (reference.path for reference in command.references if reference.role == "code")
                sources = (os.fsdecode(read_file(script)) for script in scripts if script.suffix == ".py")
                self._has_python_appends = _source_appends("\n".join([command.inline_code, *sources]))

    def includes(self, file: str) -> bool:
        use = self._command and self._command.first_use(normalize(file))
        return use == "append" if use else self._has_python_appends

    def names(self) -> tuple[bytes, ...]:
        """Return the existing ones among the run's own files, as in `Outcome.appended`."""
        workspace = self._assignment.workspace
        named = () if self._command is None else self._command.appended_files()
        files = {os.fsencode(os.path.realpath(file)) for file in named}
        if self._has_python_appends or len(files) > MAX_WRITTEN_PATHS:
            return (ANY_FILE,)
        roots = {b".": workspace.bundle, SCRATCH_ROOT: workspace.scratch}
        return tuple(
            name + file.removeprefix(root)
            for name, root in roots.items()
            for file in files
            if root and file.startswith(root + b"/")
        )


@lru_cache(maxsize=256)
def _function_appends(function: Callable[..., Any]) -> bool:
    return _source_appends(inspect.getsource(function))


def _source_appends(source: str) -> bool:
    return _APPENDS.search(source) is not None and _PREPARES.search(source) is None
