"""The directories of a bundle that were on the sender's import path. A run imports from its own copies of them."""

from __future__ import annotations

import os
from typing import Final

IMPORT_PATH_FILE: Final = ".graft-import-path"  # in the bundle's root: relative paths, one per line


def bundled_import_path(bundle: bytes) -> list[str]:
    """Return the import path of the bundle that is unpacked at the given path, if any."""
    if not bundle:
        return []
    root = os.fsdecode(bundle)
    try:
        with open(os.path.join(root, IMPORT_PATH_FILE), "rb") as file:
            return [os.path.normpath(os.path.join(root, os.fsdecode(line))) for line in file.read().splitlines()]
    except OSError:
        return []


def import_variables(bundle: bytes) -> dict[str, str]:
    """Return the environment variables with which a child process imports from the bundle."""
    directories = bundled_import_path(bundle)
    entries = filter(None, (*directories, *os.environ.get("PYTHONPATH", "").split(os.pathsep)))
    return {"PYTHONPATH": os.pathsep.join(dict.fromkeys(entries))} if directories else {}
