"""The versions of Graft that benchmarks compare: this checkout, and releases from the git history.

A release is extracted once, so that later rounds find its bytecode. It runs with the installed dependencies.
"""

from __future__ import annotations

import atexit
import os
import shutil
import sys
import tempfile
from functools import cache
from pathlib import Path

from tests.chaos.fleet import ROOT
from tests.compatibility.releases import check_out


@cache
def tree_of(release: str) -> Path:
    """Return the directory of a release, or this checkout for "". Raises pytest's `Skipped` without the history."""
    if not release:
        return ROOT
    directory = Path(tempfile.mkdtemp(prefix="graft-release-"))
    atexit.register(shutil.rmtree, directory, ignore_errors=True)
    check_out(release, directory)
    return directory


def python_of(release: str) -> list[str]:
    """Return the command that runs Python with a version of Graft. All versions are found in the same way."""
    tree = tree_of(release)
    path = [str(tree), str(tree / "dsl"), *filter(None, [os.environ.get("PYTHONPATH")])]
    return ["env", f"PYTHONPATH={os.pathsep.join(path)}", sys.executable]


def version_check(release: str) -> str:
    """Return source that fails unless the imported `graft` is the intended version."""
    return f"\nassert graft.__path__ == [{str(tree_of(release) / 'graft')!r}], graft.__path__\n"
