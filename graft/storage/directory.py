"""The layout and format version of a data directory::

    .graft/
      format        one line of JSON: {"format": 2, "made_by": "graft 0.1.0"}
      .gitignore    `*`
      lock          flock, and a description of the owner (`lock.py`)
      store/        the log (*.log) and the LMDB state (data.mdb, lock.mdb)
      logs/         step output (`graft.worker.logs.store`)
      files/        artifacts (`graft.storage.blobs`)

`format` is a separate file so that a newer layout is rejected before anything else is read. Older formats are upgraded
by `migration.py`.
"""

from __future__ import annotations

import os
import shutil
import stat
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

import msgspec

from graft.errors import StorageError, StoreCorrupt, StoreFormatUnknown
from graft.platform.disks import sync_file
from graft.platform.files import sync_directory
from graft.security.keys import KEYRING_FILE
from graft.storage.failures import RECOVERY_HINT, corruption_error, stat_or_none, translate
from graft.storage.lock import LOCK, lock_anonymously
from graft.version import __version__

LOGS = "logs"  # subdirectory for step logs
FILES = "files"  # subdirectory for artifacts
BUNDLES = "bundles"  # subdirectory for unpacked bundles
FORMAT = 2
ENCRYPTED_FORMAT = 3
"""Format 2 with encrypted records, which older releases must reject."""


class Layout(msgspec.Struct, frozen=True):
    """The paths within a data directory."""

    root: Path

    @property
    def format(self) -> Path:
        return self.root / "format"

    @property
    def lock(self) -> Path:
        return self.root / LOCK

    @property
    def store(self) -> Path:
        return self.root / "store"

    @property
    def new_store(self) -> Path:
        """The temporary location of a store that is being created."""
        return self.root / "store.new"

    @property
    def encrypted_copy(self) -> Layout:
        """The temporary directory into which a plaintext store is rewritten."""
        return Layout(self.root / "encrypting")

    @property
    def data(self) -> Path:
        return self.root / "store" / "data.mdb"

    @property
    def snapshots(self) -> Path:
        return self.root / "snapshots"


BOOTSTRAP_FILES = frozenset(
    {LOCK, ".gitignore", "format.new", "store.new", "holder.log", KEYRING_FILE, f"{KEYRING_FILE}.new"}
)
"""Files that an interrupted first start may leave in a directory that still counts as new."""

VOLUME_ENTRIES = frozenset(
    {"lost+found", ".snapshot", ".zfs", ".fseventsd", ".Spotlight-V100", ".Trashes", ".DS_Store"}
)
"""Entries that a file system, a storage appliance or macOS puts into a directory that still counts as empty."""


def prepare_layout(root: Path) -> Layout:
    """Return the layout of `root` for a writer, creating the directory if necessary.

    Raises StorageError if it cannot be created or holds other data, and StoreFormatUnknown before changing anything.
    """
    layout = Layout(root)
    try:
        root.mkdir(mode=0o700, parents=True, exist_ok=True)
        names = set(os.listdir(root)) - VOLUME_ENTRIES
    except (FileExistsError, NotADirectoryError) as error:
        file = next(path for path in (root, *root.parents) if os.path.lexists(path))
        raise StorageError(f"{file} is a file, not a directory", hint=OTHER_DIRECTORY_HINT) from error
    except OSError as error:
        raise translate(error, root) from error
    if "format" not in names and names - BOOTSTRAP_FILES - {"store"} and not layout.data.exists():
        raise StorageError(f"{root} is not empty and holds no Graft data", hint=OTHER_DIRECTORY_HINT)
    read_format(layout)
    # Keep logs, keys and run data out of version control. A read-only directory is reported when the lock is taken.
    with suppress(OSError), open(root / ".gitignore", "x") as ignored:
        ignored.write("*\n")
    return layout


def make_private(directory: Path) -> None:
    """Close a data directory that everyone can read, as after `mkdir`. Raises OSError.

    Any other mode was chosen: 750 by an operator, or 711 by a member with a worker user.
    """
    if directory.stat().st_mode & stat.S_IROTH:
        try:
            directory.chmod(0o700)
        except PermissionError:  # A volume may belong to root. Its other entries are private anyway.
            for name in (LOGS, FILES, BUNDLES, "scratch"):
                (directory / name).mkdir(0o700, exist_ok=True)
                if (directory / name).stat().st_mode & stat.S_IROTH:
                    (directory / name).chmod(0o700)


def open_layout(root: Path) -> Layout:
    """Return the layout of `root` for a reader.

    Raises StorageError if there is no Graft data, StoreCorrupt if it is incomplete, or StoreFormatUnknown.
    """
    layout = Layout(root)
    is_being_created = stat_or_none(root, layout.new_store) is not None  # check first, since it is renamed to the store
    version = read_format(layout)
    if version == ENCRYPTED_FORMAT and layout.encrypted_copy.store.exists():
        try:
            with lock_anonymously(layout.lock):
                settle_encrypted_copy(layout)
        except OSError as error:
            raise translate(error, root) from error
    has_format, has_data = version is not None, layout.data.exists()
    if has_data and not has_format:
        raise corruption_error(root, f"{layout.format} is missing")
    if has_format and not has_data and not is_being_created:
        raise corruption_error(root, f"{layout.data} is missing")
    if not has_format or not has_data:
        raise StorageError(
            f"there is no Graft data in {root}", hint="start a run first, or select a directory with --data"
        )
    return layout


def settle_encrypted_copy(layout: Layout) -> None:
    """Install a locked directory's encrypted copy if the format file has committed it, or else discard it."""
    copy = layout.encrypted_copy
    if not copy.root.exists():
        return
    if read_format(layout) == ENCRYPTED_FORMAT and copy.store.exists():
        for plaintext in (layout.snapshots, layout.store):
            with suppress(FileNotFoundError):
                shutil.rmtree(plaintext)
        os.rename(copy.store, layout.store)
        sync_directory(layout.root)
    shutil.rmtree(copy.root)


OTHER_DIRECTORY_HINT = "choose another directory with --data"


def read_format(layout: Layout) -> int | None:
    """Return the format version, or None for a new directory. Raises StoreFormatUnknown or StoreCorrupt."""
    try:
        data = layout.format.read_bytes()
    except FileNotFoundError:
        return None
    except OSError as error:
        raise translate(error, layout.root) from error
    try:
        document: Any = msgspec.json.decode(data)
        version, made_by = int(document["format"]), str(document["made_by"])
    except (KeyError, TypeError, ValueError, RecursionError) as error:
        raise StoreCorrupt(f"{layout.format} cannot be read: {error}", hint=RECOVERY_HINT) from error
    if version > ENCRYPTED_FORMAT:
        raise StoreFormatUnknown(
            f"{layout.root} has storage format {version}, written by {made_by}; this is graft {__version__}, which "
            f"supports formats up to {ENCRYPTED_FORMAT}",
            hint="use that version or a newer one; nothing was changed",
        )
    return version


def run_migrations(layout: Layout, migrations: Mapping[int, Callable[[Layout], None]]) -> None:
    """Migrate a locked directory one format at a time. Raises StoreFormatUnknown if it is too old or too new."""
    version = read_format(layout)
    while version is not None and version < FORMAT:
        step = migrations.get(version)
        if step is None:
            raise _too_old_error(layout, version)
        step(layout)
        version += 1
        write_format(layout, version)


def _too_old_error(layout: Layout, version: int) -> StoreFormatUnknown:
    return StoreFormatUnknown(
        f"{layout.root} has storage format {version}; graft {__version__} reads format {FORMAT} only",
        hint="write a backup with the version of Graft that made it (`graft backup`), then `graft restore` it with "
        "this one; nothing was changed",
    )


def match_owner(layout: Layout, file: Path) -> None:
    """Give `file` to the owner of the store, so that a migration by root does not lock a service account out."""
    if os.geteuid() == 0 and layout.data.exists():
        owner = layout.data.stat()
        os.chown(file, owner.st_uid, owner.st_gid, follow_symlinks=False)


def write_format(layout: Layout, number: int) -> None:
    """Replace the format file atomically and durably."""
    new = layout.root / "format.new"
    with open(new, "wb") as file:
        file.write(msgspec.json.encode({"format": number, "made_by": f"graft {__version__}"}) + b"\n")
        file.flush()
        match_owner(layout, new)
        sync_file(file.fileno())
    os.replace(new, layout.format)
    sync_directory(layout.root)
