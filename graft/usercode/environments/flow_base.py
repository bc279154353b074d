"""The flow file of a run without a bundle, recorded as the last component of its base: `/flows/graft-file:etl.py`.

The script header is read from that file whenever the run continues, like its Python code. A base is already passed on
to schedules, hooks and upgrades, and is backed up and removed with its run. Storing the header in the plan was
rejected: it would change the hashes of existing flows, and `graft retry` could not pick up a corrected one.

The digest of the run's pinned code follows, if it has any: `/flows/graft-file:etl.py@DIGEST`.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final
from urllib.parse import quote, unquote_to_bytes

FLOW_FILE_SINCE: Final = 11  # the cluster version whose members understand such a base
_MARKER: Final = "/graft-file:"


def with_flow_file(directory: str, file: Path) -> str:
    """Return the base for an absolute directory and file."""
    name = file.relative_to(directory) if file.is_relative_to(directory) else file
    return directory.rstrip("/") + _MARKER + quote(os.fsencode(name), safe="")


def with_code(base: str, digest: str) -> str:
    """Return a base that pins the code with this digest (`graft.usercode.pinned_code`)."""
    return f"{base.rstrip('/') + _MARKER if base == base_directory(base) else base}@{digest}"


def base_code(base: str) -> str:
    """Return the digest of the pinned code, or an empty string."""
    return "" if base == base_directory(base) else base.rpartition(_MARKER)[2].partition("@")[2]


def base_directory(base: str) -> str:
    """Return the directory or bundle against which relative paths resolve."""
    directory, marker, name = base.rpartition(_MARKER)
    return directory or "/" if marker and "/" not in name else base


def base_file(base: str) -> Path | None:
    """Return the flow file, if it was recorded."""
    directory, name = base_directory(base), base.rpartition(_MARKER)[2].partition("@")[0]
    return None if directory == base or not name else Path(directory, os.fsdecode(unquote_to_bytes(name)))


def is_same_base(first: str, second: str) -> bool:
    """Return whether two bases are equal, apart from a file that only one of them records."""
    is_alike = first in (second, base_directory(second)) or base_directory(first) == second
    return is_alike and base_code(first) == base_code(second)
