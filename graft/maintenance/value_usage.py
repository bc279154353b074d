"""The disk space of large values, which counts toward a member's quota although they are blobs. Artifacts do not."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

import trio
from msgspec.structs import replace

from graft.blobs import BlobDirectory
from graft.engine_driver.host import Host
from graft.errors import StorageError
from graft.interfaces import Usage
from graft.maintenance.blob_collector import referenced_values
from graft.maintenance.retention import IDLE_FACTOR

INTERVAL_SECONDS: Final = 1.0
MIN_BLOB_BYTES: Final = 1 << 20  # less than this in total is not worth a scan


class ValueUsage:
    """A periodic measurement. Telling values from artifacts takes a scan, so that waits until blobs add up."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self._bytes = 0

    def usage(self) -> Usage:
        """Return the usage of the store and the values together."""
        return self._with(self._bytes)

    def _with(self, size: int) -> Usage:
        usage = self._host.environment.store.usage()
        return replace(usage, used_bytes=usage.used_bytes + size)

    async def run(self) -> None:
        """Measure after changes, until cancelled."""
        host, blobs, applied = self._host, self._host.environment.blobs, 0
        while isinstance(blobs, BlobDirectory):
            started_at = trio.current_time()
            if applied != host.driver.applied:
                applied = host.driver.applied
                with suppress(StorageError):
                    sizes = await trio.to_thread.run_sync(blobs.sizes)
                    values = await referenced_values(host) if sum(sizes.values()) >= MIN_BLOB_BYTES else ()
                    self._bytes = sum(sizes.get(sha256, 0) for sha256 in values)
            await trio.sleep(max(INTERVAL_SECONDS, IDLE_FACTOR * (trio.current_time() - started_at)))
