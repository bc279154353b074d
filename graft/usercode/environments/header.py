"""Inline script metadata (PEP 723), in Python and TOML flows alike."""

from __future__ import annotations

import re
from itertools import takewhile
from pathlib import Path
from typing import Any, Final

import msgspec

from graft.errors import UsageError
from graft.platform.files import read_file

_OPENING: Final = re.compile(r"#\s*///\s*script")
_CLOSING: Final = re.compile(r"#\s*///")
_HINT: Final = 'a header is three or more lines: `# /// script`, `# dependencies = ["pandas>=2"]`, `# ///`'


class Header(msgspec.Struct, frozen=True, rename="kebab", forbid_unknown_fields=True):
    dependencies: tuple[str, ...] = ()
    requires_python: str = ""
    tool: dict[str, dict[str, Any]] = {}


def read_header(file: Path) -> Header | None:
    """Return the header of a flow file, or None if it has none or is unreadable. Raises UsageError."""
    try:
        data = read_file(file)
    except OSError, ValueError:
        return None
    if b"///" not in data:
        return None
    lines = [line.rstrip() for line in re.split(r"\r\n?|\n", data.decode("utf-8-sig", "replace"))]
    starts = [at for at, line in enumerate(lines) if _OPENING.fullmatch(line) and _is_complete(lines[:at], file)]
    if not starts:
        return None
    try:
        if len(starts) > 1:
            raise ValueError(f"a second header starts on line {starts[1] + 1}")
        return _parse(lines, starts[0] + 1)
    except (ValueError, RecursionError) as error:
        raise UsageError(f"{file}:{starts[0] + 1}: invalid script header: {error}", hint=_HINT) from None


def valid_header(file: Path) -> Header | None:
    """Return the header, treating an invalid one as a comment. Compiling the flow warns about it."""
    try:
        return read_header(file)
    except UsageError:
        return None


def _is_complete(lines: list[str], file: Path) -> bool:
    """Return whether the next line is outside any string. A step may embed a script that has its own header."""
    import ast
    import tomllib

    text = "\n".join(lines)
    try:
        ast.parse(text) if file.suffix == ".py" else tomllib.loads(text)
    except SyntaxError, ValueError, RecursionError:
        return False
    return True


def _parse(lines: list[str], first: int) -> Header:
    import tomllib

    from packaging.requirements import Requirement
    from packaging.specifiers import SpecifierSet

    comments = list(takewhile(lambda line: line[:1] in ("", "#"), lines[first:]))
    end = next((at for at, line in enumerate(comments) if _CLOSING.fullmatch(line)), None)
    if end is None:
        raise ValueError("it is not closed with `# ///`")
    padding = "\n" * first  # so that errors have the line numbers of the file
    header = msgspec.convert(tomllib.loads(padding + "\n".join(line[1:] for line in comments[:end])), Header)
    SpecifierSet(header.requires_python)
    for dependency in header.dependencies:
        Requirement(dependency)
    msgspec.convert(header.tool.get("uv", {}).get("sources", {}), dict[str, Any])
    return header
