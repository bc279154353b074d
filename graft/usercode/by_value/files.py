"""The files of tasks that travel by value: a line of JSON, followed by a pickle. Nothing here unpickles."""

from __future__ import annotations

import os
import re
from pathlib import Path
from typing import Final

import msgspec

from graft.platform.disks import sync_file
from graft.platform.files import sync_directory

DIRECTORY: Final = ".graft-tasks"
DIGEST_LENGTH: Final = 20
_TARGET: Final = re.compile(rf"by_value_[0-9a-f]{{{DIGEST_LENGTH}}}:(\w+)")

task_copies: Final[dict[str, Path]] = {}
"""The copies of task files in the data directory, by file name (`graft.usercode.pinned_code`)."""


class Header(msgspec.Struct, frozen=True):
    """The facts about a task that are available without loading it."""

    python: str  # the bytecode's `sys.implementation.cache_tag`
    modules: list[str]  # those that it may import; a final `*` stands for any
    roots: list[str]  # the caller's additions to `sys.path` that they need, relative to the flow's directory
    variables: list[str]  # the environment variables that it may read
    sha256: str = ""  # of the pickle


def target_of(digest: str, name: str) -> str:
    return f"by_value_{digest[:DIGEST_LENGTH]}:{name}"


def is_by_value(target: str) -> bool:
    return _TARGET.fullmatch(target) is not None


def targets_in(text: str) -> list[str]:
    """Return the by-value targets in an encoded plan, in order."""
    return [match[0] for match in _TARGET.finditer(text)]


def without_digests(text: str) -> str:
    return _TARGET.sub(r"\1", text)


def _original_file(target: str, base: Path) -> Path:
    return base / DIRECTORY / target.partition(":")[0]


def task_file(target: str, base: Path) -> Path:
    """Return the file from which to read a task: the one next to the flow, or a copy if that is gone."""
    original = _original_file(target, base)
    copy = task_copies.get(original.name)
    return original if copy is None or original.exists() else copy


def manifest_file(base: Path, digest: str) -> Path:
    """Return the manifest of a version of pinned code (`graft.usercode.pinned_code`)."""
    return base / DIRECTORY / f"code_{digest}"


def read_header(target: str, base: Path) -> Header | None:
    """Return the header of a task, or None if its file is missing or damaged."""
    try:
        with task_file(target, base).open("rb") as file:
            return msgspec.json.decode(file.readline(), type=Header)
    except OSError, ValueError:
        return None


def read_pickle(target: str, base: Path) -> tuple[Header, bytes]:
    """Return the header and the pickle of a task. Raises OSError, or ValueError if the file is damaged."""
    from hashlib import sha256

    with task_file(target, base).open("rb") as file:
        header, data = msgspec.json.decode(file.readline(), type=Header), file.read()
    if sha256(data).hexdigest() != header.sha256:
        raise ValueError("checksum mismatch")
    return header, data


def write_task(target: str, base: Path, header: Header, data: bytes) -> None:
    """Store a task durably. Only its owner can read it, since variables may hold credentials. Raises OSError."""
    write_file(_original_file(target, base), msgspec.json.encode(header) + b"\n" + data, 0o600)


def write_file(path: Path, content: bytes, mode: int) -> None:
    """Write a file in `DIRECTORY` atomically and durably, unless it has this content. Raises OSError."""
    from tempfile import mkstemp

    if path.is_file() and path.read_bytes() == content:
        return
    if not (ignore := path.with_name(".gitignore")).exists():
        path.parent.mkdir(exist_ok=True)
        ignore.write_text("*\n")
        sync_directory(path.parents[1])
    descriptor, temporary = mkstemp(dir=path.parent)
    try:
        with open(descriptor, "wb") as file:
            os.fchmod(descriptor, mode)
            file.write(content)
            file.flush()
            sync_file(descriptor)
        os.replace(temporary, path)
    finally:
        Path(temporary).unlink(missing_ok=True)
    sync_directory(path.parent)
