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
from pathlib import Path
from typing import Any, Final, NamedTuple

from graft.plan.actions import Action, ExecAction, RunAction
from graft.platform.files import read_file
from graft.worker.cache.file_references import normalize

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


def append_predicate(
    action: Action, inputs: Mapping[str, Any], base: Path, function: Callable[..., Any] | None
) -> Callable[[str], bool]:
    """Return a test of whether a step appears to append to a file without resetting or touching it first."""
    source, command = "", None
    with suppress(OSError, TypeError):  # there is no source
        if function is not None:
            source = inspect.getsource(function)
        elif isinstance(action, (RunAction, ExecAction)):
            from graft.worker.cache.command_files import CommandFiles

            command = CommandFiles(action, inputs, base, os.environ)
            scripts = (reference.path for reference in command.references if reference.role == "code")
            sources = (os.fsdecode(read_file(script)) for script in scripts if script.suffix == ".py")
            source = "\n".join([command.inline_code, *sources])
    python_appends = _APPENDS.search(source) is not None and _PREPARES.search(source) is None

    def appends_to(file: str) -> bool:
        use = command and command.first_use(normalize(file))
        return use == "append" if use else python_appends

    return appends_to
