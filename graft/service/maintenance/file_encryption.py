"""The rewrite of the files that a data directory held before encryption was enabled.

Each file is replaced atomically, and readers accept both forms, so the next start finishes an interrupted rewrite.
"""

from __future__ import annotations

import os
import shutil
from contextlib import suppress
from pathlib import Path
from typing import Final

from graft.platform.disks import sync_file
from graft.platform.files import sync_directory
from graft.security.keys.file_keys import file_key
from graft.service.queries import run_index
from graft.storage.blobs import BlobDirectory
from graft.storage.directory import FILES, LOGS
from graft.storage.failures import translate
from graft.worker.cache.local_store import remove_copies
from graft.worker.logs.store import LogStore, open_regular

COMPLETION_MARKER: Final = "encrypted-files"


def encrypt_files(data: Path) -> None:
    """Encrypt existing files if `data` has a keyring. Call this before any step runs. Raises StorageError."""
    key = file_key(data / FILES)
    if not key:
        return
    try:
        remove_copies(data, includes_edits=True)
        if (data / COMPLETION_MARKER).exists():
            return
        BlobDirectory(data / FILES).encrypt_existing()
        LogStore(data / LOGS).clear_aside()
        for directory in (data / LOGS).glob("*"):
            if directory.is_dir() and not directory.is_symlink():
                for log in list(directory.glob("*.log")):
                    _encrypt_log(log, key)
                sync_directory(directory)
        with suppress(FileNotFoundError):
            shutil.rmtree(data / run_index.DIRECTORY)
        sync_directory(data)
        (data / COMPLETION_MARKER).touch(0o600)
    except OSError as error:
        raise translate(error, data) from error


def _encrypt_log(path: Path, key: bytes) -> None:
    """Rewrite a log, keeping its owner, who may append to it, and its time, by which readers order logs."""
    from graft.worker.logs.encryption import encrypt_log, is_encrypted

    with suppress(FileNotFoundError), open(path, "rb", opener=open_regular) as source:
        if is_encrypted(source.fileno()):
            return
        status, temporary = os.fstat(source.fileno()), path.with_name(".encrypting")
        temporary.unlink(missing_ok=True)
        with open(temporary, "xb", opener=open_regular) as target:
            target.write(encrypt_log(key, source.read()))
            target.flush()
            os.utime(target.fileno(), ns=(status.st_atime_ns, status.st_mtime_ns))
            if status.st_uid != os.geteuid():
                os.fchown(target.fileno(), status.st_uid, status.st_gid)
            sync_file(target.fileno())
        temporary.replace(path)
