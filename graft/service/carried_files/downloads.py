"""Listing and reading the final files of a successful run.

They may hold secrets. So they have their own RPCs, for authors, and a caller never learns the hash of a pack, with
which any viewer could read it.
"""

from __future__ import annotations

import stat
from typing import Final

import trio

from graft.api.blob_fetch import Fetch, no_fetch
from graft.api.runs import ArtifactView
from graft.engine.driver.host import Host
from graft.engine.driver.state.view import StateView
from graft.engine.records import Run
from graft.errors import RunConflict
from graft.interfaces import BlobStore
from graft.plan.artifacts import DEFAULT_MODE
from graft.service.carried_files import final, journal
from graft.service.carried_files.journal import Pending
from graft.service.carried_files.release import read_range
from graft.utilities.caches import LruCache

CHUNK_BYTES: Final = 1 << 20
CACHED_RUNS: Final = 4


class FinalFiles:
    """A reader of final files. `fetch` gets a pack from another member."""

    def __init__(self, view: StateView, blobs: BlobStore | None, fetch: Fetch = no_fetch) -> None:
        self._view = view
        self._blobs = blobs
        self._fetch = fetch
        # The entry and the path of each content, and whether it conflicts, by run and generation. A release keeps them.
        self._places: LruCache[tuple[int, int], dict[str, tuple[int, bytes, bool]]] = LruCache(CACHED_RUNS)

    async def list_files(self, run: Run) -> list[ArtifactView]:
        return [_describe(pending, withheld) for pending, _, withheld in await self._find(run)]

    async def read(self, run: Run, sha256: str, offset: int) -> bytes:
        """Return the next chunk of a listed file, or nothing at its end. Raises RunConflict or StorageError."""
        places = self._places.get((run.no, run.generation))
        if places is None:
            files = [(file, split) for file, split, withheld in await self._find(run) if not withheld]
            files.sort(key=lambda item: not item[1])  # An intact file with the same content takes precedence.
            places = {file.change.sha256.hex(): (file.position, file.change.path, split) for file, split in files}
            if places:
                self._places.put((run.no, run.generation), places)
        position, path, is_conflict = places.get(sha256, (0, b"", False))
        entry = final.read_entry(self._view, run, position)
        changes = [] if entry is None else entry.changes
        change = next((change for change in changes if change.path == path), None)
        if entry is None or change is None or not change.is_stored:
            raise RunConflict(f"run {run.id} does not have that file", hint="it may have been retried or evicted")
        if is_conflict:
            hint = "give each step its own file, or run them one after the other, and start a new run"
            raise RunConflict(f"{change.name} {journal.CONFLICT}, so no version has all changes", hint=hint)
        if offset >= change.size:
            return b""
        assert entry.pack is not None
        assert self._blobs is not None
        await self._fetch(entry.pack["sha256"])
        size = min(CHUNK_BYTES, change.size - offset)
        chunks = read_range(self._blobs, entry.pack["sha256"], change.offset + offset, size)
        return await trio.to_thread.run_sync(b"".join, chunks)

    async def _find(self, run: Run) -> list[tuple[Pending, bool, str]]:
        """Return the final files and links, each with whether it conflicts, and why it cannot be read, or ""."""
        if run.status != "succeeded":
            return []
        state = await final.read_journal(self._view, run)
        conflicts = {tips[0].change.path for tips in state.final_conflicts()}
        # The oldest runs record no writers, and keep no final files.
        latest = {pending.change.path: pending for pending in state.final_changes() if pending.writers}
        private = {path for path, pending in latest.items() if _is_private(pending.change)}
        return [
            (pending, path in conflicts, _why_withheld(pending.change, private))
            for path, pending in sorted(latest.items())
            if pending.change.kind not in ("directory", "deleted") and pending.change.problem != journal.TOOL
        ]


class Downloads(FinalFiles):
    """A member's reader of final files."""

    def __init__(self, host: Host) -> None:
        replicas = host.large_decisions
        super().__init__(host.view, host.environment.blobs, no_fetch if replicas is None else replicas.fetch)


def _is_private(change: journal.Change) -> bool:
    access = stat.S_IXGRP | stat.S_IXOTH if change.kind == "directory" else stat.S_IRGRP | stat.S_IROTH
    return change.kind in ("file", "directory") and not change.mode & access


def _why_withheld(change: journal.Change, private: set[bytes]) -> str:
    """Return why a file cannot be downloaded, or "". The reason completes "FILE, which …"."""
    if change.kind == "link":
        return "is a symbolic link"
    if not private.isdisjoint((change.path, *journal.parents(change.path))):
        return "only its owner may read"
    return change.problem


def _describe(pending: Pending, withheld: str) -> ArtifactView:
    change = pending.change
    if withheld:  # Its hash could reveal a short secret.
        return ArtifactView(pending.writers[0].path, change.name, 0, "", withheld=withheld)
    mode = None if change.mode == DEFAULT_MODE else change.mode
    return ArtifactView(pending.writers[0].path, change.name, change.size, change.sha256.hex(), mode)
