"""Online backups of a member, and offline backups of a data directory.

A backup is a point-in-time state plus the artifacts that it references. Artifacts are immutable, so pausing garbage
collection is enough to keep them consistent.
"""

from __future__ import annotations

import os
import tempfile
from collections.abc import AsyncGenerator, Collection, Iterator, Mapping
from contextlib import AbstractContextManager, closing, suppress
from pathlib import Path
from typing import IO, Final, Protocol

import msgspec
import trio
from attrs import frozen

from graft.api.blob_fetch import Fetch, no_fetch
from graft.api.bundles import referenced_bundles
from graft.engine.driver.state.view import StateView
from graft.errors import StorageError
from graft.interfaces import TABLES, BlobStore, Dump, Store
from graft.plan.artifacts import stored_hashes
from graft.raft.driver.bootstrap import version_at
from graft.service.maintenance.backup_format import MAGIC, BackupEncoder, FileWriter
from graft.service.maintenance.blob_collector import ROOT_TABLES, VALUE_TABLES, FileCollector, run_number
from graft.service.queries.history import replay_unapplied
from graft.storage.blobs import BlobDirectory
from graft.storage.directory import FILES
from graft.storage.reader import open_reader
from graft.storage.snapshot_format import encode
from graft.version import __version__

CHUNK_SIZE: Final = 256 << 10  # bytes

Row = tuple[str, bytes, bytes]
PendingChanges = Mapping[str, Mapping[bytes, bytes | None]]  # changes by table and key; None is a deletion


class Dumpable(Protocol):
    def dump(self) -> AbstractContextManager[Dump]: ...


@frozen
class BackupState:
    """The state at log index `applied`: the store plus its `pending` changes.

    `removed` lists deleted runs whose rows have not been swept. `version` is the cluster version.
    """

    applied: int
    pending: PendingChanges
    removed: Collection[int]
    version: int


class FileReferences:
    """A collector of the artifact references in a stream of rows."""

    def __init__(self, removed: Collection[int]) -> None:
        self._removed = removed
        self._hashes, self._bundles = set[str](), set[str]()

    def track(self, rows: Iterator[Row]) -> Iterator[Row]:
        for table, key, value in rows:
            if table in VALUE_TABLES:
                self._hashes.update(stored_hashes(value) if run_number(key) not in self._removed else ())
            elif table in ROOT_TABLES:
                self._bundles.update(referenced_bundles(value))
            yield table, key, value

    @property
    def bundles(self) -> list[str]:
        return sorted(self._bundles)

    def all(self, blobs: BlobStore) -> list[str]:
        """Return all referenced hashes, including the files listed in the bundle manifests in `blobs`."""
        hashes = self._hashes | self._bundles
        for bundle in self._bundles:
            with suppress(StorageError):
                hashes.update(stored_hashes(b"".join(blobs.read(bundle))))
        return sorted(hashes)


def write_state(
    store: Dumpable, state: BackupState, file: IO[bytes], encoder: BackupEncoder, *, with_files: bool
) -> FileReferences:
    """Write the header and state, and return the referenced files. `with_files` declares that they will follow."""
    references = FileReferences(state.removed)
    with store.dump() as dump:
        is_behind = dump.applied < state.applied
        header = {
            "applied": max(dump.applied, state.applied),
            "made_by": f"graft {__version__}",
            "version": state.version,
            "files": with_files,
        }
        file.write(encoder.update(MAGIC + msgspec.json.encode(header) + b"\n"))
        for block in encode(references.track(_with_changes(dump.rows, state.pending) if is_behind else dump.rows)):
            file.write(encoder.update(block))
    return references


def _with_changes(rows: Iterator[Row], pending: PendingChanges) -> Iterator[Row]:
    """Overlay pending changes on the rows. Some changes may already be applied, which is harmless."""
    for table, key, value in rows:
        if key not in pending[table]:
            yield table, key, value
    for table, changes in pending.items():
        for key, changed in changes.items():
            if changed is not None:
                yield table, key, changed


# Offline backups


def back_up_directory(data: Path, file: IO[bytes], *, with_files: bool = True) -> None:
    """Back up an unused data directory without modifying it. Raises StorageError.

    Unapplied log entries are included only for a sole voter, since otherwise they may be uncommitted.
    """
    encoder, trailer = BackupEncoder(data), b""
    with closing(open_reader(data)) as store:
        replay = replay_unapplied(store, strict=True)
        if replay is None:
            applied, pending = store.bounds().applied, dict[str, dict[bytes, bytes | None]]()
            removed = set(StateView(store).removed_runs())
        else:
            engine, overlay = replay
            applied, pending = store.bounds().last, {table: overlay.items(table) for table in TABLES}
            removed = engine.state.removed
        state = BackupState(applied, pending, frozenset(removed), version_at(store, applied))
        references = write_state(store, state, file, encoder, with_files=with_files)
    if with_files:
        blobs = BlobDirectory(data / FILES)
        files = FileWriter(blobs)
        for sha256 in references.all(blobs):
            file.writelines(map(encoder.update, files.chunks(sha256)))
        trailer = files.trailer()
    file.write(encoder.finish(trailer))


# Online backups


class Backups:
    """A member's backup source. It spools the state to `directory`, and gets missing files from `shared` or `fetch`."""

    def __init__(
        self,
        collector: FileCollector,
        directory: Path | None,
        fetch: Fetch = no_fetch,
        shared: BlobStore | None = None,
    ) -> None:
        self._host, self._collector, self._directory = collector.host, collector, directory
        self._fetch, self._shared = fetch, shared

    async def stream(self, *, with_files: bool = True) -> AsyncGenerator[bytes]:
        """Stream a backup of everything that this member has applied so far. Raises StorageError."""
        host, blobs = self._host, self._host.environment.blobs
        encoder = BackupEncoder(self._directory)
        with self._collector.paused():
            pending = {table: host.driver.overlay.items(table) for table in TABLES}  # not in the store yet
            removed = frozenset(host.engine.state.removed)
            state = BackupState(host.driver.applied, pending, removed, host.driver.version)
            with_files = with_files and blobs is not None
            file, references = await trio.to_thread.run_sync(
                _spool_state, host.environment.store, state, self._directory, encoder, with_files
            )
            try:
                while chunk := await trio.to_thread.run_sync(file.read, CHUNK_SIZE):
                    yield chunk  # noqa: ASYNC119 - closed by its caller
            finally:
                file.close()
            if blobs is None or not with_files:
                if rest := encoder.finish():
                    yield rest  # noqa: ASYNC119 - closed by its caller
                return
            await self._fetch_missing(blobs, references.bundles)
            files = FileWriter(blobs, self._shared)
            for sha256 in await trio.to_thread.run_sync(references.all, blobs):
                if self._shared is None:
                    await self._fetch_missing(blobs, [sha256])
                content = filter(None, map(encoder.update, files.chunks(sha256)))
                while chunk := await trio.to_thread.run_sync(next, content, b""):
                    for offset in range(0, len(chunk), CHUNK_SIZE):
                        yield chunk[offset : offset + CHUNK_SIZE]  # noqa: ASYNC119 - closed by its caller
            yield encoder.finish(files.trailer())  # noqa: ASYNC119 - closed by its caller

    async def _fetch_missing(self, blobs: BlobStore, hashes: Collection[str]) -> None:
        """Fetch missing files from other members, skipping those that are unavailable."""
        for sha256 in hashes:
            if not blobs.has(sha256):
                with suppress(StorageError):
                    await self._fetch(sha256, seconds=0)


def _spool_state(
    store: Store, state: BackupState, directory: Path | None, encoder: BackupEncoder, with_files: bool
) -> tuple[IO[bytes], FileReferences]:
    """Spool the state to a rewound temporary file, so that a slow client cannot hold a read transaction open."""
    file = tempfile.TemporaryFile(dir=directory)  # noqa: SIM115 - its reader closes it
    try:
        references = write_state(store, state, file, encoder, with_files=with_files)
        file.seek(0, os.SEEK_SET)
    except OSError as error:
        file.close()
        raise StorageError(f"the backup could not be written: {error.strerror or error}") from error
    except BaseException:
        file.close()
        raise
    return file, references
