"""The source files of local plans, as symbolic links in `DATA/flow-files`.

A run's header is read from that file whenever the run continues, like its Python code. Storing the header in the plan
was rejected: it would change the hashes of existing flows, and `graft retry` could not pick up a corrected one.
"""

from __future__ import annotations

import os
from hashlib import sha256
from pathlib import Path
from typing import Final

from graft.files import sync_directory, temporary_sibling

DIRECTORY: Final = "flow-files"

_ephemeral: dict[str, Path] = {}


def _name(base: str, plan_hash: str) -> str:
    return f"{plan_hash}-{sha256(os.fsencode(base)).hexdigest()[:16]}"


def record_flow_file(data: Path | None, base: str, plan_hash: str, file: Path) -> None:
    """Record the source of a plan. Without `data`, only this process remembers it. Raises OSError."""
    file = file.absolute()
    if data is None:
        _ephemeral[_name(base, plan_hash)] = file
        return
    link = data / DIRECTORY / _name(base, plan_hash)
    if flow_file(data, base, plan_hash) == file:
        return
    link.parent.mkdir(mode=0o700, exist_ok=True)
    (temporary := temporary_sibling(link)).symlink_to(file)
    temporary.replace(link)
    sync_directory(link.parent)


def flow_file(data: Path | None, base: str, plan_hash: str) -> Path | None:
    name = _name(base, plan_hash)
    try:
        return _ephemeral.get(name) if data is None else (data / DIRECTORY / name).readlink()
    except OSError:
        return None
