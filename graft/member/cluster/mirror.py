"""A standby's asynchronous copy of the stored files, and its recovery point.

Writers never contact a standby. It scans its state once for file references, then watches the rows that change, and
pulls what it lacks. It also repeats a linearizable read: once the read and the downloads that it revealed are complete,
this member holds everything acknowledged before the read started. That time is the *recovery point*. It uses only the
local clock, and stops advancing when the member is cut off.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import Final

import trio

from graft.api.blob_fetch import Fetch, fetch_all
from graft.api.bundles import referenced_bundles
from graft.engine import Change
from graft.engine.driver.host import Host
from graft.errors import Rejected, StorageError
from graft.plan.artifacts import stored_hashes
from graft.service.maintenance.blob_collector import (
    ROOT_TABLES,
    VALUE_TABLES,
    filter_referenced,
    missing_files,
    scan_rows,
)

POLL_SECONDS: Final = 0.5
READ_SECONDS: Final = 60.0
RETRY_SECONDS: Final = 10.0  # for files that no member provided
HOLD_SECONDS: Final = 900.0  # outlasts a garbage collection
BATCH_SIZE: Final = 256  # downloads between updates of the lag
BUNDLE_TABLES: Final = frozenset(ROOT_TABLES) - frozenset(VALUE_TABLES)


class Mirror:
    """The mirroring task. `fresh` is a read barrier, and `fetch` is None if files are in shared storage.

    Attributes:
        missing: The files that this member lacks, each with the last recovery point that did not need it.
        unavailable: Those of them that could not be downloaded.
    """

    def __init__(self, host: Host, fresh: Callable[[float], Awaitable[None]], fetch: Fetch | None) -> None:
        assert host.environment.blobs is not None, "a cluster member requires a blob store"
        self._host, self._fresh, self._fetch, self._blobs = host, fresh, fetch, host.environment.blobs
        self.missing: dict[str, float] = {}
        self.unavailable: set[str] = set()
        self._read_at = -math.inf  # the state includes every write before this time
        self._scanned_at = -math.inf  # and so do `missing` and `_bundles`
        self._snapshots = -1  # the number installed at the last full scan
        self._required: set[str] = set()  # missing files that were referenced since the last check for garbage
        self._new_files: set[str] = set()
        self._new_bundles: set[str] = set()
        self._bundles: dict[str, float] = {}  # like `missing`, for manifests that have not been read

    def recovery_point(self, *, skip_unavailable: bool = False) -> float:
        """Return the monotonic time before which every acknowledged write is here, or -inf if that is unknown."""
        if self._fetch is None:
            return self._read_at
        skipped = self.unavailable if skip_unavailable else ()
        pending = (*self.missing.items(), *self._bundles.items())
        return min([self._scanned_at, *(since for sha256, since in pending if sha256 not in skipped)])

    @property
    def missing_count(self) -> int | None:
        """The number of missing files, or None until the state has been scanned."""
        return len(self.missing) if self._fetch is None or self._snapshots == self._host.snapshots_installed else None

    async def run(self) -> None:
        """Mirror until cancelled."""
        async with trio.open_nursery() as nursery:
            if self._fetch is not None:
                nursery.start_soon(self._scan_forever)
                nursery.start_soon(self._download_forever, partial(self._fetch, seconds=0))
            while True:
                started_at = self._host.environment.clock.monotonic()
                with suppress(Rejected):
                    await self._fresh(READ_SECONDS)
                    self._read_at = started_at
                await trio.sleep(POLL_SECONDS)

    # Finding references

    async def _scan_forever(self) -> None:
        overlay = self._host.driver.overlay
        overlay.on_write = self._note_references
        try:
            while True:
                try:
                    await self._scan()
                except StorageError:
                    self._snapshots = -1
                    await trio.sleep(RETRY_SECONDS)
                await trio.sleep(POLL_SECONDS)
        finally:
            overlay.on_write, self._snapshots = None, -1

    def _note_references(self, changes: Iterable[Change]) -> None:
        for table, _, row in changes:
            if row and table in VALUE_TABLES:
                self._new_files.update(stored_hashes(row))
            elif row and table in BUNDLE_TABLES:
                self._new_bundles.update(referenced_bundles(row))

    async def _scan(self) -> None:
        host = self._host
        read_at, snapshots = self._read_at, host.snapshots_installed
        for table in ROOT_TABLES:
            self._note_references((table, *row) for row in host.driver.overlay.items(table).items())
        files, bundles, self._new_files, self._new_bundles = self._new_files, self._new_bundles, set(), set()
        if snapshots != self._snapshots:
            files.update(await missing_files(host))
            bundles.update(await trio.to_thread.run_sync(self._stored_bundles))
        await self._require(files | bundles, self._scanned_at)
        self._bundles = dict.fromkeys(bundles, self._scanned_at) | self._bundles
        for bundle, since in list(self._bundles.items()):
            if bundle not in self.missing:
                await self._require(await trio.to_thread.run_sync(self._bundled_files, bundle), since)
                del self._bundles[bundle]
        if snapshots == host.snapshots_installed:
            self._scanned_at, self._snapshots = read_at, snapshots

    def _stored_bundles(self) -> set[str]:
        rows = (row for table in BUNDLE_TABLES for _, row in scan_rows(self._host.environment.store, table))
        return {bundle for row in rows for bundle in referenced_bundles(row)}

    def _bundled_files(self, bundle: str) -> set[str]:
        """Return the files of a bundle, or none if it was dropped before its manifest arrived."""
        return set(stored_hashes(b"".join(self._blobs.read(bundle)))) if self._blobs.has(bundle) else set()

    async def _require(self, hashes: set[str], since: float) -> None:
        """Record which files are missing, and protect the others from a collection that is in progress."""
        if hashes:
            until = self._host.environment.clock.wall() / 1000 + HOLD_SECONDS
            for sha256 in await trio.to_thread.run_sync(self._blobs.hold, hashes, until):
                self.missing[sha256] = min(since, self.missing.get(sha256, since))
                self._required.add(sha256)

    # Downloading

    async def _download_forever(self, fetch: Fetch) -> None:
        retry_at = 0.0
        while True:
            if self.unavailable and trio.current_time() >= retry_at:
                with suppress(StorageError):
                    # Stop waiting for the files of runs that were removed before they could be copied.
                    self._required.clear()
                    referenced = await filter_referenced(self._host, frozenset(self.unavailable))
                    self._forget(self.unavailable - referenced - self._required)
                await self._download(fetch, set(self.unavailable))
                retry_at = trio.current_time() + RETRY_SECONDS
            await self._download(fetch, self.missing.keys() - self.unavailable)
            await trio.sleep(POLL_SECONDS)

    async def _download(self, fetch: Fetch, hashes: set[str]) -> None:
        ordered = sorted(hashes, key=self.missing.__getitem__)
        for start in range(0, len(ordered), BATCH_SIZE):
            batch = set(ordered[start : start + BATCH_SIZE])
            failed = await fetch_all(self._blobs, fetch, batch)
            self.unavailable.update(failed)
            self._forget(batch.difference(failed))

    def _forget(self, hashes: set[str]) -> None:
        self.unavailable -= hashes
        self._required -= hashes
        for sha256 in hashes:
            del self.missing[sha256]
