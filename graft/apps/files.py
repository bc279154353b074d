"""A worker's temporary files: its copies of stored files, and the scratch directories of runs."""

from __future__ import annotations

import os
import secrets
import shutil
import time
from collections.abc import Collection, Iterable
from contextlib import closing, suppress
from pathlib import Path
from typing import Final
from weakref import WeakValueDictionary

import trio

from graft.errors import Rejected, StorageError
from graft.storage.blobs import BlobDirectory
from graft.transport.channel import Channel
from graft.transport.proto import graft_pb2 as pb
from graft.transport.rate_limits import RATE_LIMITED
from graft.worker.assignment import Assignment
from graft.worker.files.file_clock import file_clock_ns
from graft.worker.workspace import MAX_SCRATCH_ID, SCRATCH, Workspace

KEEP_SECONDS: Final = 10.0  # how long an unused copy is kept for the next step
MAX_DOWNLOADS: Final = 3  # their HTTP/2 windows must leave some of the connection's for the `Attach` stream


class WorkerFiles:
    """The contents of a worker's private `directory`."""

    def __init__(self, directory: Path) -> None:
        self.blobs = BlobDirectory(directory.resolve() / "files")
        self.copies: set[str] = set()  # the hashes of the files that the cluster has too
        self._scratch = directory.resolve() / SCRATCH
        self._scratch_id = 1 + secrets.randbelow(MAX_SCRATCH_ID)
        self._downloads = trio.CapacityLimiter(MAX_DOWNLOADS)
        self._downloading = WeakValueDictionary[str, trio.CapacityLimiter]()  # by hash

    def workspace(self, assignment: Assignment) -> Workspace:
        # A restored cluster may reuse the number of a run.
        name = f"{assignment.key[0]}-{assignment.run_started_ms}"
        since_ns = file_clock_ns(assignment.run_started_ms * 1_000_000)
        return Workspace(
            scratch=os.fsencode(f"{self._scratch}/{name}"),
            since_ns=since_ns,
            scratch_id=self._scratch_id,
            earlier_scratch_id=assignment.workspace.earlier_scratch_id,
            stops_if_missing=assignment.workspace.stops_if_missing,
        )

    async def download(self, channel: Channel, sha256: str) -> None:
        """Copy a stored file from the member and verify it, unless it is here. Raises GraftError."""
        async with self._downloading.setdefault(sha256, trio.CapacityLimiter(1)):
            while not self.blobs.has(sha256):
                try:
                    async with self._downloads:
                        await self._copy(channel, sha256)
                except Rejected as error:
                    if error.reason != RATE_LIMITED:
                        raise
                    await trio.sleep(error.retry_after or 1)  # noqa: ASYNC120 - cancellation takes precedence

    async def _copy(self, channel: Channel, sha256: str) -> None:
        with closing(self.blobs.create()) as writer:
            async with channel.stream("Workflows", "File", pb.FileRequest(sha256=sha256)) as chunks:
                async for chunk in chunks:
                    writer.write(chunk.data)
            await trio.to_thread.run_sync(writer.commit, sha256)
        self.copies.add(sha256)

    async def remove_unused(self, in_use: Collection[str], oldest_start: float) -> None:
        """Remove the files that no attempt needs, given their inputs and the Unix time at which the oldest started."""
        cutoff = time.time() - KEEP_SECONDS
        with suppress(StorageError):
            if not (unused := self.blobs.untouched(cutoff).difference(in_use)):
                return
            copies = unused & self.copies
            await trio.to_thread.run_sync(self.blobs.remove, copies, cutoff)
            # Any other file may be the output of an attempt that is still running.
            await trio.to_thread.run_sync(self.blobs.remove, unused - copies, min(cutoff, oldest_start - 1))
            self.copies.intersection_update(self.blobs.hashes())

    def scratch_runs(self) -> set[int]:
        """Return the numbers of the runs that have scratch files."""
        return {run for run, _ in self._scratch_directories()}

    def remove_scratch(self, runs: Collection[int]) -> None:
        for run, directory in self._scratch_directories():
            if run in runs:
                shutil.rmtree(directory, ignore_errors=True)

    def _scratch_directories(self) -> Iterable[tuple[int, Path]]:
        try:
            names = os.listdir(self._scratch)
        except OSError:
            return []
        numbers = ((name.partition("-")[0], name) for name in names)
        return [(int(number), self._scratch / name) for number, name in numbers if number.isdecimal()]
