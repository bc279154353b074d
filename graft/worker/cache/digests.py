"""A cache of file digests, since the items of a map hash the same files.

An entry is valid while the file's metadata is unchanged. Recently written files are not cached, because a second write
within one timestamp tick would go unnoticed.

The digests of large files also outlive the process. Like the entries of `graft.worker.files.write_ledger`, each is a
symbolic link in the user's private directory on this machine, and expires with those.
"""

from __future__ import annotations

import os
import time
from contextlib import suppress
from hashlib import sha256
from pathlib import Path
from typing import Final

from graft.worker.files.access import AbandonFlag, read_chunks
from graft.worker.files.output_locks import machine_directory
from graft.worker.files.write_ledger import DIGESTS_DIRECTORY

MAX_CACHED_FILES: Final = 65_536
MIN_PERSISTED_BYTES: Final = 4 << 20
SETTLED_NS: Final = 2_000_000_000

Identity = tuple[int, ...]


class FileDigests:
    """A thread-safe cache of SHA-256 digests."""

    def __init__(self) -> None:
        self._cache: dict[Path | str, tuple[Identity, str]] = {}

    def digest(self, file: Path | str, abandoned: AbandonFlag) -> str:
        """Return a file's digest, which is meaningless if the thread was abandoned. Raises OSError."""
        status = os.stat(file)
        identity = (status.st_dev, status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns)
        cached = self._cache.get(file)
        if cached is not None and cached[0] == identity:
            return cached[1]
        is_large = status.st_size >= MIN_PERSISTED_BYTES
        persisted = _read_persisted(identity) if is_large else None
        digest = persisted or _hash(file, abandoned)
        if not abandoned.is_set and time.time_ns() - status.st_ctime_ns > SETTLED_NS:
            if len(self._cache) >= MAX_CACHED_FILES:
                self._cache.clear()
            self._cache[file] = (identity, digest)
            if is_large and persisted is None:
                with suppress(OSError):
                    _link(identity).symlink_to(digest)
        return digest


def _hash(file: Path | str, abandoned: AbandonFlag) -> str:
    hasher = sha256()
    for chunk in read_chunks(Path(file), abandoned):
        hasher.update(chunk)
    return hasher.hexdigest()


def _link(identity: Identity) -> Path:
    """Return the location of a persisted digest. Raises OSError."""
    directory = machine_directory() / DIGESTS_DIRECTORY
    directory.mkdir(exist_ok=True)
    return directory / "-".join(map(str, identity))


def _read_persisted(identity: Identity) -> str | None:
    try:
        return os.readlink(_link(identity))
    except OSError:
        return None


DIGESTS: Final = FileDigests()
