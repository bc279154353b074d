"""A cache of file digests, since the steps of a run hash the same files.

An entry is valid while the file's metadata is unchanged. Recently written files are not cached, because a second write
within one timestamp tick would go unnoticed.

A write through a memory mapping may change no metadata at all. So a run trusts only the digests that were computed
after it began in this process, and none outlives the process.
"""

from __future__ import annotations

import os
import time
from collections.abc import Hashable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import lru_cache
from hashlib import sha256
from itertools import count
from pathlib import Path
from typing import Final, NamedTuple

from graft.utilities.file_stamps import file_stamp
from graft.worker.files.access import AbandonFlag, read_chunks

MAX_CACHED_FILES: Final = 65_536
SETTLED_NS: Final = 2_000_000_000

_ticks: Final = count(1)
_trusted_since: Final = ContextVar("trusted_since", default=0)


class _Entry(NamedTuple):
    identity: tuple[int, ...]
    tick: int  # from just before the file was read
    digest: str


class FileDigests:
    """A thread-safe cache of SHA-256 digests."""

    def __init__(self) -> None:
        self._cache: dict[Path | str, _Entry] = {}

    def digest(self, file: Path | str, abandoned: AbandonFlag) -> str:
        """Return a file's digest, which is meaningless if the thread was abandoned. Raises OSError."""
        status = os.stat(file)
        identity = (status.st_dev, *file_stamp(status))
        cached = self._cache.get(file)
        if cached is not None and cached.identity == identity and cached.tick > _trusted_since.get():
            return cached.digest
        tick = next(_ticks)
        digest = _hash(file, abandoned)
        if not abandoned.is_set and time.time_ns() - status.st_ctime_ns > SETTLED_NS:
            if len(self._cache) >= MAX_CACHED_FILES:
                self._cache.clear()
            self._cache[file] = _Entry(identity, tick, digest)
        return digest


def trust_digests_of(run: Hashable) -> None:
    """Make the calling task and its threads ignore the digests from before the first call for `run`."""
    _trusted_since.set(_first_tick(run))


@contextmanager
def fresh_digests() -> Iterator[None]:
    """Ignore all earlier digests within a block, and in its threads."""
    token = _trusted_since.set(next(_ticks))
    try:
        yield
    finally:
        _trusted_since.reset(token)


@lru_cache(maxsize=1024)
def _first_tick(run: Hashable) -> int:
    return next(_ticks)


def _hash(file: Path | str, abandoned: AbandonFlag) -> str:
    hasher = sha256()
    for chunk in read_chunks(Path(file), abandoned):
        hasher.update(chunk)
    return hasher.hexdigest()


DIGESTS: Final = FileDigests()
