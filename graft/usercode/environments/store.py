"""The cache of built environments, shared by all processes of a user.

A virtual environment cannot be renamed, so it is built in place under `KEY.lock`, and counts once it has a `READY`
file. Every interpreter that runs in it holds a shared lock on that file, which protects it from removal.
"""

from __future__ import annotations

import fcntl
import os
import shutil
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

from graft.platform.disks import sync_file
from graft.platform.files import sync_directory

DIRECTORY_VARIABLE: Final = "GRAFT_ENVIRONMENT_CACHE"
READY: Final = "graft-ready"
UNUSED_SECONDS: Final = 30 * 86400
HOLD_WHILE_RUNNING: Final = (
    f"import fcntl, os, sys; ready = os.path.join(sys.prefix, {READY!r}); "
    "os.path.exists(ready) and fcntl.flock(os.open(ready, os.O_RDONLY), fcntl.LOCK_SH)"
)
"""A line for a `.pth` file."""


def cache_directory() -> Path:
    default = Path(os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache"), "graft", "environments")
    return Path(os.environ.get(DIRECTORY_VARIABLE) or default).absolute()


def get_or_build(key: str, build: Callable[[Path, int], None]) -> Path:
    """Return the directory for `key`, after `build(directory, lock)` if it is incomplete. Raises OSError.

    Subprocesses must inherit the descriptor `lock`, because they may outlive a builder that is killed.
    """
    directory = cache_directory() / f"env-{key}"
    directory.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    with open(f"{directory}.lock", "ab") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not ((directory / READY).exists() and (directory / "bin/python").exists()):
            _remove(directory)
            _remove_unused(directory.parent)
            try:
                build(directory, lock.fileno())
                _sync_tree(directory)
            except BaseException:
                _remove(directory)
                raise
        (directory / READY).touch()
    return directory


def _sync_tree(directory: Path) -> None:
    for parent, _, names in os.walk(directory):
        for path in (Path(parent, name) for name in names):
            if not path.is_symlink():
                with open(path, "rb") as file:
                    sync_file(file.fileno())
        sync_directory(Path(parent))


def _remove(directory: Path) -> None:
    (directory / READY).unlink(missing_ok=True)
    shutil.rmtree(directory, ignore_errors=True)


def _remove_unused(cache: Path) -> None:
    """Remove old environments and abandoned builds. The empty lock files stay, since others may be waiting on them."""
    for path in cache.glob(f"env-{'[0-9a-f]' * 32}.lock"):
        directory = path.with_suffix("")
        with suppress(OSError), open(path, "rb") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            with suppress(FileNotFoundError), open(directory / READY, "rb") as ready:
                if time.time() - os.fstat(ready.fileno()).st_mtime < UNUSED_SECONDS:
                    continue
                fcntl.flock(ready, fcntl.LOCK_EX | fcntl.LOCK_NB)
            _remove(directory)
