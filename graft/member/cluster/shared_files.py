"""Artifacts in shared object storage (`storage.files`), as an alternative to replication among voters.

A file is uploaded before anything references it. Members that produce or use it keep a local copy while it is
referenced.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection
from contextlib import suppress
from functools import partial
from logging import INFO, WARNING
from typing import Final, TypeVar

import trio

from graft.errors import Rejected, StorageError, StoreCorrupt, StoreFull
from graft.interfaces import BlobStore
from graft.service.maintenance.blob_collector import FileCollector, filter_referenced
from graft.storage.blobs.objects import ObjectBlobs, PermanentStorageError

HOLD_SECONDS: Final = 900.0  # protects an upload from collection until it is referenced
MAX_UPLOADS: Final = 4  # per step
MAX_REQUESTS: Final = 32
RETRY_SECONDS: Final = 0.5
MAX_BACKOFF_SECONDS: Final = 30.0
MAX_REJECTIONS: Final = 3  # new credentials may take a moment to become valid

T = TypeVar("T")


class SharedFiles:
    """A member's access to shared storage. Outages are reported to a callback with a `logging` level."""

    def __init__(
        self, collector: FileCollector, remote: ObjectBlobs, cluster: str, log: Callable[[int, str], None]
    ) -> None:
        host = collector.host
        assert host.environment.blobs is not None, "a cluster member requires a blob store"
        self._local: BlobStore = host.environment.blobs
        self._host, self._collector, self._remote, self._cluster, self._log = host, collector, remote, cluster, log
        self._limiter = trio.CapacityLimiter(MAX_REQUESTS)  # these threads may block for a long time
        self._problem = ""

    async def download(self, sha256: str) -> bool:
        """Download a file and return whether that succeeded. Raises `StoreFull` if the local disk is full."""

        def copy() -> None:
            self._local.put(self._remote.read(sha256), sha256)

        try:
            await self._in_thread(copy)
        except StoreFull:
            raise
        except StoreCorrupt:
            return False
        except StorageError as error:
            self._report(error)
            return False
        return True

    async def upload(self, hashes: Collection[str]) -> None:
        """Upload the files. Raises `PermanentStorageError`; other errors are retried."""
        backoff, rejections = RETRY_SECONDS, 0
        while (problem := await self._send(hashes)) is not None:
            self._report(problem)
            rejections += isinstance(problem, PermanentStorageError)
            if rejections == MAX_REJECTIONS:
                raise problem
            await trio.sleep(backoff)
            backoff = min(2 * backoff, MAX_BACKOFF_SECONDS)
        self._report(None)

    async def _send(self, hashes: Collection[str]) -> StorageError | None:
        limiter, problems = trio.CapacityLimiter(MAX_UPLOADS), list[StorageError]()

        async def send(sha256: str) -> None:
            try:
                await trio.to_thread.run_sync(
                    self._remote.upload, self._local, sha256, abandon_on_cancel=True, limiter=limiter
                )
            except StorageError as error:
                problems.append(error)

        try:
            await self._claim()
            until = self._host.environment.clock.wall() / 1000 + HOLD_SECONDS
            missing = await self._in_thread(partial(self._remote.hold, hashes, until))
        except StorageError as error:
            return error
        async with trio.open_nursery() as nursery:
            for sha256 in missing:
                nursery.start_soon(send, sha256)
        return problems[0] if problems else None

    async def _claim(self) -> None:
        """Check ownership on every use, because an operator may have reassigned the location."""
        await self._in_thread(partial(self._remote.claim, self._cluster))

    async def reconcile(self) -> None:
        """Upload referenced files that exist only locally. The leader also collects and encrypts remote files."""
        try:
            await self._claim()
            local = await trio.to_thread.run_sync(self._local.untouched, math.inf)
            remote = await self._in_thread(partial(self._remote.untouched, math.inf))
            if local_only := await filter_referenced(self._host, local - remote):
                with suppress(PermanentStorageError):  # already logged, and no reason to skip the collection
                    await self.upload(local_only)
            if self._host.driver.leads:
                await self._collector.collect_from(self._remote)
                await self._in_thread(self._remote.encrypt_existing)
        except StorageError as error:
            self._report(error)
        except Rejected:
            return  # no quorum; retry on the next pass

    async def _in_thread(self, work: Callable[[], T]) -> T:
        return await trio.to_thread.run_sync(work, abandon_on_cancel=True, limiter=self._limiter)

    def _report(self, problem: StorageError | None) -> None:
        """Log the start and end of an outage."""
        text = "" if problem is None else problem.message + (f"; {problem.hint}" if problem.hint else "")
        if text and not self._problem:
            self._log(WARNING, f"steps that store artifacts are blocked: {text}")
        elif self._problem and not text:
            self._log(INFO, f"{self._remote.location} is available again")
        self._problem = text
