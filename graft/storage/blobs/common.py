"""Helpers shared by the artifact stores."""

from __future__ import annotations

import threading
from collections.abc import Collection
from typing import Final

from graft.errors import StoreCorrupt

BLOB_CHUNK_BYTES: Final = 1 << 20  # bytes
RECOVERY_HINT: Final = (
    "restore it with `graft restore BACKUP DIR --files`, or recreate it with `graft retry RUN --from STEP`"
)


def check_content(actual: str, expected: str) -> None:
    """Raise StoreCorrupt if an expected hash was given and differs from the actual one."""
    if expected and actual != expected:
        raise StoreCorrupt(f"the data received for stored file {expected} does not match its hash", hint=RECOVERY_HINT)


class Pins:
    """Thread-safe, expiring pins that protect not-yet-referenced artifacts from this process's garbage collection."""

    def __init__(self) -> None:
        self._until: dict[str, float] = {}
        self._lock = threading.Lock()

    def add(self, hashes: Collection[str], until: float, now: float) -> None:
        with self._lock:
            unexpired = {sha256: expiry for sha256, expiry in self._until.items() if expiry > now}
            self._until = unexpired | dict.fromkeys(hashes, until)

    def has(self, sha256: str, now: float) -> bool:
        return self._until.get(sha256, 0.0) > now
