"""Fencing of the members of a cluster that a forced failover has superseded, and their way back.

Probes name the clusters that their sender's cluster supersedes. A member that finds its own among them records that in
its identity and exits. Raft terms could not do this: a returning quorum needs no other member to elect a leader.

A fenced log may have entries that the new cluster lacks, so the member rejoins with an empty store.
"""

from __future__ import annotations

import shutil
from collections.abc import Collection
from pathlib import Path
from typing import Final

from graft.config import Settings
from graft.errors import UsageError
from graft.member.server.identity import DirectoryIdentity, save_identity
from graft.member.server.recovery import require_identity
from graft.platform.disks import sync_file
from graft.platform.files import sync_directory
from graft.platform.system import SystemEntropy
from graft.security.keys import KEYRING_FILE
from graft.service.queries.run_index import DIRECTORY as INDEX
from graft.storage.directory import LOGS, Layout
from graft.storage.failures import translate
from graft.storage.lock import DirectoryLock
from graft.worker.workspace import SCRATCH

ARCHIVE_PREFIX: Final = "fenced-"


def prepare_rejoin(settings: Settings, regions: Collection[str]) -> tuple[DirectoryIdentity, Path]:
    """Let a fenced member join the cluster whose voters are in `regions`, with its blobs and keys.

    Return its new identity, and the subdirectory that holds its old state. An interrupted call can be repeated.
    Raises UsageError or StorageError.
    """
    layout = Layout(Path(settings.storage.directory))
    old = require_identity(layout.root)
    if not old.fenced_by:
        raise UsageError(
            f"{old.member} has not been fenced, so its data may still be needed",
            hint="start it while it can reach the new primary; it exits once it is fenced",
        )
    role = settings.resources.initial_role
    if role != "executor":
        role = "voter" if settings.resources.region in regions else "standby"
    identity = DirectoryIdentity(
        old.member,
        SystemEntropy().u64() >> 1,
        met=(old.fenced_by,),
        superseded=(*old.superseded, old.cluster),
        rejoins_as=role,
    )
    archive = layout.root / f"{ARCHIVE_PREFIX}{old.cluster}"
    try:
        lock = DirectoryLock.acquire(layout.lock)
        try:
            _archive_state(layout, archive)
            save_identity(layout.root, identity)
        finally:
            lock.release(closed_at=None)
    except OSError as error:
        raise translate(error, layout.root) from error
    return identity, archive


def _archive_state(layout: Layout, archive: Path) -> None:
    """Move everything that depends on the log into `archive`, which can then be read as a data directory."""
    root = layout.root
    archive.mkdir(0o700, exist_ok=True)
    for path in (layout.format, root / KEYRING_FILE):
        if path.exists():
            with open(shutil.copy(path, archive), "rb") as copy:
                sync_file(copy.fileno())
    layout.new_store.mkdir(exist_ok=True)  # otherwise a missing store counts as damage
    for path in (layout.store, layout.snapshots, root / LOGS, root / SCRATCH, root / INDEX):
        if path.exists() and not (archive / path.name).exists():
            path.rename(archive / path.name)
    sync_directory(archive)
    sync_directory(root)
