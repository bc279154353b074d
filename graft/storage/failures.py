"""Translation of LMDB and OS errors into storage errors.

LMDB reports a short write on a full disk as EIO, just like a hardware fault. So after EIO in a commit, a probe write
decides: if it finds no space the store continues, and otherwise it stops. Either way the failed transaction's pages are
unreachable.
"""

from __future__ import annotations

import errno
import os
import resource
import tempfile
from pathlib import Path

import lmdb

from graft.errors import StorageError, StoreCorrupt, StoreFull, StoreReadOnly, SyncFailed
from graft.platform.disks import sync_file
from graft.platform.files import DISK_FULL_ERRNOS

READ_ONLY = frozenset({errno.EROFS, errno.EACCES, errno.EPERM})
CORRUPTION_ERRORS = (lmdb.CorruptedError, lmdb.PageNotFoundError, lmdb.InvalidError, lmdb.VersionMismatchError)

FREE_SPACE_HINT = "free some space and try again; no recorded data was lost"
PROBE_BYTES = 1 << 20


def translate(error: lmdb.Error | OSError, directory: Path) -> StorageError:
    """Return the storage error for a failure in `directory` outside a commit."""
    code = errno_of(error)
    reason = error.strerror if isinstance(error, OSError) else str(error)
    if code in DISK_FULL_ERRNOS or isinstance(error, lmdb.MapFullError):
        return StoreFull(f"no space left for {directory}", hint=FREE_SPACE_HINT)
    if code in READ_ONLY or isinstance(error, lmdb.ReadonlyError):
        return StoreReadOnly(
            f"cannot use {directory}: {os.strerror(code) if code else reason}",
            hint="make it writable for this user, or choose another directory with --data",
        )
    # LMDB marks a transaction bad when it meets an invalid page.
    if isinstance(error, (*CORRUPTION_ERRORS, lmdb.BadTxnError)):
        return corruption_error(directory, f"LMDB error: {reason}")
    if isinstance(error, lmdb.ReadersFullError):
        return StorageError(f"too many processes are reading {directory}", hint="close some of them and try again")
    if code == errno.ENOMEM or isinstance(error, lmdb.MemoryError):
        return StorageError(
            f"cannot map the store in {directory} into memory",
            hint="raise `ulimit -v`; for `graft serve` you can also lower storage.map_size and storage.quota",
        )
    if isinstance(error, lmdb.Error) and code == errno.EAGAIN:  # LMDB locks the byte of lock.mdb at a reader's PID
        return StorageError(
            f"cannot read {directory}: a process in another PID namespace uses it with the same PID, {os.getpid()}",
            hint="run this command in that process's container, or share one PID namespace between the containers",
        )
    file = error.filename if isinstance(error, OSError) else None
    return StorageError(f"cannot use {file or directory}: {reason}")


def stat_or_none(directory: Path, path: Path) -> os.stat_result | None:
    """Stat `path` within `directory`, or return None if it is missing. Raises StorageError if access fails."""
    try:
        return os.stat(path)
    except FileNotFoundError, NotADirectoryError:
        return None
    except OSError as error:
        raise translate(error, directory) from error


def translate_commit(error: lmdb.Error | OSError, directory: Path, data_file: Path) -> StorageError:
    """Return the storage error for a failed commit, typically StoreFull or SyncFailed."""
    code = errno_of(error)
    if code in DISK_FULL_ERRNOS or isinstance(error, lmdb.MapFullError) or (code == errno.EIO and is_full(data_file)):
        return StoreFull(f"no space left for {directory}", hint=FREE_SPACE_HINT)
    if isinstance(error, CORRUPTION_ERRORS):
        return corruption_error(directory, f"LMDB error: {error}")
    if code in READ_ONLY:
        return translate(error, directory)
    return SyncFailed(
        f"writing to {directory} failed: {error}",
        hint="check the disk, then restart; earlier data is safe, but the last write may have been lost",
    )


def errno_of(error: lmdb.Error | OSError) -> int:
    """Return the error's errno, or 0 if it has none, as with errors raised by the binding itself."""
    code = error.errno if isinstance(error, OSError) else getattr(error, "code", None)
    return int(code or 0)


def is_full(data_file: Path) -> bool:
    """Return whether the file system or a file size limit prevents writing another PROBE_BYTES."""
    soft, _hard = resource.getrlimit(resource.RLIMIT_FSIZE)
    if soft != resource.RLIM_INFINITY and os.stat(data_file).st_size + PROBE_BYTES > soft:
        return True
    try:
        with tempfile.TemporaryFile(dir=data_file.parent, buffering=0) as probe:
            block = bytes(1 << 16)
            for _ in range(PROBE_BYTES // len(block)):
                if probe.write(block) != len(block):
                    return True
            sync_file(probe.fileno())
    except OSError as error:
        return error.errno in DISK_FULL_ERRNOS
    return False


def free_bytes(directory: Path) -> int | None:
    """Return the available space on the directory's file system, or None if it is unknown."""
    try:
        stats = os.statvfs(directory)
    except OSError:
        return None
    return stats.f_bavail * stats.f_frsize


def corruption_error(directory: Path, detail: str) -> StoreCorrupt:
    return StoreCorrupt(f"the store in {directory} is damaged: {detail}", hint=RECOVERY_HINT)


RECOVERY_HINT = (
    "nothing was changed; for a cluster member, rejoin with an empty directory; for a local `graft run` directory, "
    "restore a backup (`graft restore`)"
)  # never suggest a copy of the directory, because a member would lose its votes
