"""Temporary directories of runners. Each is locked while in use, so a later runner can remove abandoned ones."""

from __future__ import annotations

import fcntl
import os
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path


@contextmanager
def session_directory() -> Iterator[Path]:
    """Create a private directory, and remove those of this user's killed runners. Raises OSError."""
    name = f"lock-{os.uname().nodename}"  # on a network file system, locks may be local to a machine
    for other in Path(tempfile.gettempdir()).glob("graft-job-*"):
        with suppress(OSError):
            if other.lstat().st_uid == os.geteuid():
                with open(other / name, "r+b") as abandoned:
                    fcntl.flock(abandoned, fcntl.LOCK_EX | fcntl.LOCK_NB)
                    shutil.rmtree(other, ignore_errors=True)
    directory = Path(tempfile.mkdtemp(prefix="graft-job-")).resolve()
    try:
        with open(directory / "lock", "wb") as lock:
            with suppress(OSError):  # without locks, it is never considered abandoned
                fcntl.flock(lock, fcntl.LOCK_EX)
                os.rename(directory / "lock", directory / name)
            yield directory
    finally:
        shutil.rmtree(directory, ignore_errors=True)
