"""Ownership in the data directory when steps run as other users.

::

    ./, logs/, scratch/    the member's; steps can traverse but not list or change them
    logs/RUN, scratch/RUN  private to the user of the run's namespace, as is its copy of the bundle
    files/                 private to the member
    files-UID/             private to one user: see `user_blobs`

A user never owns the parent of its directories, so it cannot replace one with a link for the member to follow.
"""

from __future__ import annotations

import os
import shutil
import stat
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from graft.storage.directory import BUNDLES, FILES, LOGS
from graft.worker.hosts.environment import HostUser
from graft.worker.workspace import SCRATCH

PRIVATE: Final = 0o700
TRAVERSABLE: Final = 0o711


def prepare_data_directory(root: Path, users: Iterable[HostUser]) -> None:
    """Establish the layout, whichever user ran the steps before. No step may be running. Raises OSError."""
    for stale in root.glob(f"{FILES}-*"):
        if stale.name.partition("-")[2].isdecimal():
            shutil.rmtree(stale, ignore_errors=True)
    if not (users := list(users)):
        return
    is_converted = (root / LOGS).is_dir() and stat.S_IMODE((root / LOGS).stat().st_mode) == TRAVERSABLE
    _reclaim(root / FILES, PRIVATE)
    if not is_converted:
        for path in (*root.glob(f"{LOGS}/*"), *root.glob(f"{SCRATCH}/*"), *root.glob(f"{BUNDLES}/*/*")):
            if path.is_symlink():
                path.unlink()
            elif path.is_dir():
                path.chmod(PRIVATE & path.stat().st_mode)  # shared code stays read-only
    _reclaim(root / SCRATCH, TRAVERSABLE)
    _reclaim(root / LOGS, TRAVERSABLE)
    for user in users:
        grant_directory(os.fsencode(user.blob_directory(root / FILES)), user)
    root.chmod(TRAVERSABLE)


def _reclaim(directory: Path, mode: int) -> None:
    directory.mkdir(PRIVATE, exist_ok=True)
    os.chown(directory, os.geteuid(), os.getegid())
    directory.chmod(mode)


def grant_directory(path: bytes, user: HostUser) -> None:
    """Create a directory for `user`, or transfer it from the user of earlier steps. Raises OSError."""
    try:
        if os.lstat(path).st_uid == user.uid:
            return
    except FileNotFoundError:
        os.mkdir(path, PRIVATE)
    else:
        for _, directories, files, parent in os.fwalk(path):
            for name in (*directories, *files):
                os.chown(name, user.uid, user.gid, dir_fd=parent, follow_symlinks=False)
        os.chmod(path, PRIVATE)
    os.chown(path, user.uid, user.gid, follow_symlinks=False)
