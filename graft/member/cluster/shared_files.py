"""Artifacts in shared object storage (`storage.files`), as an alternative to replication among voters.

A file is uploaded before anything references it. Members that produce or use it keep a local copy while it is
referenced.

During an outage, a step waits for its upload, whereas a client is told the cause. Each member probes the store, so that
an outage is reported, and ends, even while nothing uses the store.
"""

from __future__ import annotations

import hashlib
import math
from collections.abc import Callable, Collection
from contextlib import suppress
from functools import partial
from logging import INFO, WARNING
from typing import Final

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
PROBE_SECONDS: Final = 10.0  # between probes, and until a silent store counts as unavailable
CLIENT_WAIT_SECONDS: Final = 3.0  # of an outage; shorter than the client's timeout, so that it gets the reason
EMPTY_HASH: Final = hashlib.sha256().hexdigest()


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
        self._problem: StorageError | None = None
        self._client_uploads: set[trio.CancelScope] = set()

    @property
    def is_available(self) -> bool:
        return self._problem is None

    @property
    def warning(self) -> str:
        """The description of the current outage, or ""."""
        if self._problem is None:
            return ""
        hint = f"; {self._problem.hint}" if self._problem.hint else ""
        return f"steps that store artifacts are blocked: {self._problem.message}{hint}"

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

    async def upload_for_client(self, hashes: Collection[str]) -> None:
        """Like `upload`, but raise `StorageError` instead of waiting for the end of an outage."""
        scope = trio.CancelScope()
        self._client_uploads.add(scope)
        self._limit_client_uploads()
        try:
            with scope:
                await self.upload(hashes)
        finally:
            self._client_uploads.remove(scope)
        if scope.cancelled_caught:
            problem = self._problem or StorageError(f"{self._remote.location} was unavailable")
            hint = problem.hint or "try again once `graft status` no longer reports this"
            raise StorageError(f"the cluster cannot store files: {problem.message}", hint=hint)

    def _limit_client_uploads(self) -> None:
        """Give the uploads of clients a deadline during an outage. Otherwise a large one may take any time."""
        deadline = trio.current_time() + CLIENT_WAIT_SECONDS
        for scope in self._client_uploads:
            scope.deadline = math.inf if self.is_available else min(scope.deadline, deadline)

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

    async def monitor(self) -> None:
        """Probe the store until cancelled. A probe that hangs is awaited, so that it ties up only one thread."""
        while True:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._report_silence)
                self._report(await self._probe())
                nursery.cancel_scope.cancel()
            await trio.sleep(PROBE_SECONDS)

    async def _report_silence(self) -> None:
        await trio.sleep(PROBE_SECONDS)
        self._report(self._problem or StorageError(f"{self._remote.location} does not respond"))

    async def _probe(self) -> StorageError | None:
        """Return what keeps this member from using the store. Only a write can show that an outage has ended."""
        run = partial(trio.to_thread.run_sync, abandon_on_cancel=True)  # uploads may hold all of `_limiter`
        try:
            await run(self._remote.claim, self._cluster)
            if not self.is_available:
                await run(self._remote.put, [b""], EMPTY_HASH)  # garbage collection deletes it
        except StorageError as error:
            return error
        return None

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

    async def _in_thread[T](self, work: Callable[[], T]) -> T:
        return await trio.to_thread.run_sync(work, abandon_on_cancel=True, limiter=self._limiter)

    def _report(self, problem: StorageError | None) -> None:
        """Log the start and end of an outage."""
        was_available = self.is_available
        self._problem = problem
        self._limit_client_uploads()
        if was_available and not self.is_available:
            self._log(WARNING, self.warning)
        elif self.is_available and not was_available:
            self._log(INFO, f"{self._remote.location} is available again")
