"""Listing and reading the final files of a successful run.

They may hold secrets. So they have their own RPCs, for authors, and a caller never learns the hash of a pack, with
which any viewer could read it.
"""

from __future__ import annotations

import stat
from typing import Final

import trio

from graft.api.runs import ArtifactView
from graft.engine.driver.host import Host
from graft.engine.records import Run
from graft.engine.registries.carried_files import has_staying_rules
from graft.errors import RunConflict
from graft.plan.artifacts import DEFAULT_MODE
from graft.service.carried_files import final, journal
from graft.service.carried_files.journal import Pending
from graft.service.carried_files.release import read_range
from graft.utilities.caches import LruCache

CHUNK_BYTES: Final = 1 << 20
CACHED_RUNS: Final = 4


class Downloads:
    """A member's reader of final files."""

    def __init__(self, host: Host) -> None:
        self._host = host
        # The entry and the path of each file's content, by run and generation. A release changes neither.
        self._places: LruCache[tuple[int, int], dict[str, tuple[int, bytes]]] = LruCache(CACHED_RUNS)

    async def list_files(self, run: Run) -> list[ArtifactView]:
        return [_describe(pending) for pending in await self._find_readable(run)]

    async def read(self, run: Run, sha256: str, offset: int) -> bytes:
        """Return the next chunk of a listed file, or nothing at its end. Raises RunConflict or StorageError."""
        host = self._host
        places = self._places.get((run.no, run.generation))
        if places is None:
            files = await self._find_readable(run)
            places = {file.change.sha256.hex(): (file.position, file.change.path) for file in files}
            if places:
                self._places.put((run.no, run.generation), places)
        position, path = places.get(sha256, (0, b""))
        entry = final.read_entry(host.view, run, position)
        changes = [] if entry is None else entry.changes
        change = next((change for change in changes if change.path == path), None)
        if entry is None or change is None or not change.is_stored:
            raise RunConflict(f"run {run.id} does not have that file", hint="it may have been retried or evicted")
        if offset >= change.size:
            return b""
        assert entry.pack is not None
        assert host.environment.blobs is not None
        assert host.large_decisions is not None
        await host.large_decisions.fetch(entry.pack["sha256"])
        size = min(CHUNK_BYTES, change.size - offset)
        chunks = read_range(host.environment.blobs, entry.pack["sha256"], change.offset + offset, size)
        return await trio.to_thread.run_sync(b"".join, chunks)

    async def _find_readable(self, run: Run) -> list[Pending]:
        """Return the final files, except those whose mode, or that of a directory, admits only their owner."""
        if run.status != "succeeded" or not has_staying_rules(self._host.engine.state, run):
            return []
        latest = {pending.change.path: pending for pending in await final.find_final(self._host.view, run)}
        private = {path for path, pending in latest.items() if _is_private(pending.change)}
        return [
            pending
            for path, pending in sorted(latest.items())
            if pending.change.is_stored and private.isdisjoint((path, *journal.parents(path)))
        ]


def _is_private(change: journal.Change) -> bool:
    access = stat.S_IXGRP | stat.S_IXOTH if change.kind == "directory" else stat.S_IRGRP | stat.S_IROTH
    return change.kind in ("file", "directory") and not change.mode & access


def _describe(pending: Pending) -> ArtifactView:
    change = pending.change
    mode = None if change.mode == DEFAULT_MODE else change.mode
    return ArtifactView(pending.writers[0].path, change.name, change.size, change.sha256.hex(), mode)
