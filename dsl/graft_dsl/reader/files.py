"""Reading of flow files, and the project boundary that restricts includes."""

from __future__ import annotations

import os
import re
import stat
from pathlib import Path
from typing import Final

import msgspec

from graft_dsl.diagnostics import At, DiagnosticReport
from graft_dsl.suggest import quoted
from graft_dsl.toml.locations import Offset, TomlSource

MAX_FILE_BYTES = 16 * 1024 * 1024
_IN_PYTHON = re.compile(r".+\.py(:\w+)?|[\w.]+:\w+")


def is_python_flow(name: str) -> bool:
    """Return whether `name` has the form `file.py`, `file.py:flow` or `package.module:flow`."""
    return _IN_PYTHON.fullmatch(name) is not None


def file_of(name: str) -> str:
    """Return the path part of a flow name, or "" for `package.module:flow`."""
    file = name.partition(":")[0]
    return name if not is_python_flow(name) else file if file.endswith(".py") else ""


REPOSITORY_MARKS: Final = (".git", ".hg", ".jj")
PROJECT_MARKS: Final = (REPOSITORY_MARKS, ("pyproject.toml", ".graftignore"))
"""Project root markers. Repositories take precedence, since their packages may share files."""


class ProjectBoundary(msgspec.Struct, frozen=True):
    """The resolved directory that a flow may include files from. `mark` is its root marker, if any."""

    directory: Path
    mark: str = ""

    @classmethod
    def find(cls, base: Path) -> ProjectBoundary:
        """Find the project that contains `base`."""
        here = Path(os.path.realpath(base))
        for marks in PROJECT_MARKS:
            for directory in (here, *here.parents):
                for mark in marks:
                    if os.path.exists(directory / mark):  # also False on a permission error
                        return cls(directory, mark)
        return cls(here)

    def rejects(self, path: str, base: Path, at: At, report: DiagnosticReport) -> bool:
        """Report an error and return True if the path resolves to outside the project."""
        if "\0" in path or Path(os.path.realpath(base / path)).is_relative_to(self.directory):
            return False  # invalid paths are reported when they are read
        relative = Path(os.path.relpath(self.directory, os.path.realpath(base))).as_posix()
        location = "under the flow's directory" if relative == "." else f"under `{relative}`"
        report.error(
            "GR404",
            f"{quoted(path, 200)} is outside the flow's project",
            at,
            expected=f"a file {location}" + (f", which contains `{self.mark}`" if self.mark else ""),
            suggestion="copy it into the project, or pass `--allow-outside`",
        )
        return True


def normalize_source(text: str) -> str:
    return text.removeprefix("\ufeff").replace("\r\n", "\n")


def check_readable(path: Path) -> tuple[str, str] | None:
    """Return an error code and message if `path` cannot be read as a flow file."""
    shown = quoted(path, 200)
    try:
        status = os.stat(path)
        if stat.S_ISDIR(status.st_mode):
            inside = path / "flow.toml"
            hint = f"; did you mean {quoted(inside, 200)}?" if inside.is_file() else ""
            return "GR003", f"{shown} is a directory, not a flow file{hint}"
        if not stat.S_ISREG(status.st_mode):
            return "GR003", f"{shown} is not a regular file"
        if status.st_size > MAX_FILE_BYTES:
            return (
                "GR005",
                f"{shown} is too large for a flow file: {status.st_size} bytes; the limit is {MAX_FILE_BYTES}",
            )
        with path.open("rb"):
            return None
    except FileNotFoundError, NotADirectoryError:
        return "GR003", f"no such file: {shown}"
    except (OSError, ValueError) as error:
        return "GR003", f"{shown} cannot be read: {getattr(error, 'strerror', None) or error}"


def read_source(path: Path, name: str) -> tuple[TomlSource, DiagnosticReport]:
    """Read a file, reporting invalid UTF-8."""
    data = path.read_bytes()
    try:
        text = data.decode()
    except UnicodeDecodeError as error:
        source = TomlSource(name, normalize_source(data.decode(errors="replace")))
        report = DiagnosticReport(source)
        before = len(normalize_source(data[: error.start].decode(errors="replace")))
        report.error(
            "GR004",
            f"not valid UTF-8: byte 0x{data[error.start]:02x}",
            Offset(before, before + 1),
            suggestion="the file is UTF-16; save it as UTF-8"
            if data[:2] in (b"\xff\xfe", b"\xfe\xff")
            else "save the file as UTF-8",
        )
        return source, report
    source = TomlSource(name, normalize_source(text))
    return source, DiagnosticReport(source)
