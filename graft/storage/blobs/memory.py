"""An in-memory artifact store for tests and simulations."""

from __future__ import annotations

import hashlib
import time
from collections.abc import Callable, Collection, Iterable, Iterator
from pathlib import Path

from graft.errors import StoreCorrupt
from graft.interfaces import Blob
from graft.storage.blobs.common import BLOB_CHUNK_BYTES, RECOVERY_HINT, Pins, check_content


class MemoryBlobs:
    """A dict-backed `BlobStore`. `wall` returns the Unix time in seconds."""

    def __init__(self, wall: Callable[[], float] = time.time) -> None:
        self._wall = wall
        self._blobs: dict[str, tuple[bytes, float]] = {}
        self._pins = Pins()

    def put(self, pieces: Iterable[bytes], sha256: str = "") -> Blob:
        data = b"".join(pieces)
        digest = hashlib.sha256(data).hexdigest()
        check_content(digest, sha256)
        self._blobs[digest] = (data, self._wall())
        return Blob(digest, len(data))

    def has(self, sha256: str) -> bool:
        return sha256 in self._blobs

    def _get(self, sha256: str) -> bytes:
        if sha256 not in self._blobs:
            raise StoreCorrupt(f"the stored file {sha256[:80]} is missing", hint=RECOVERY_HINT)
        return self._blobs[sha256][0]

    def read(self, sha256: str, offset: int = 0) -> Iterator[bytes]:
        data = self._get(sha256)
        for start in range(offset, len(data), BLOB_CHUNK_BYTES):
            yield data[start : start + BLOB_CHUNK_BYTES]

    def hand_out(self, sha256: str, place: Path) -> None:
        place.write_bytes(self._get(sha256))
        self._blobs[sha256] = (self._blobs[sha256][0], self._wall())

    def untouched(self, since: float) -> frozenset[str]:
        return frozenset(sha256 for sha256, (_, touched) in self._blobs.items() if touched < since)

    def hold(self, hashes: Collection[str], until: float) -> list[str]:
        self._pins.add(hashes, until, self._wall())
        return [sha256 for sha256 in hashes if not self.has(sha256)]

    def remove(self, hashes: Collection[str], untouched_since: float) -> int:
        unpinned = {sha256 for sha256 in hashes if not self._pins.has(sha256, self._wall())}
        return sum(len(self._blobs.pop(sha256)[0]) for sha256 in self.untouched(untouched_since) & unpinned)
