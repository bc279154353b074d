"""In-memory snapshot storage that passes the same contract suite as `SnapshotDirectory`."""

from __future__ import annotations

from collections.abc import Callable, Generator
from hashlib import sha256

from graft.errors import StorageError
from graft.interfaces import Change, Dump
from graft.raft.records import SnapshotMeta, StagedSnapshot
from graft.storage.snapshot_format import decode, encode, invalid_snapshot_error


class MemorySnapshots:
    """A fake `graft.interfaces.Snapshots`. `restart` returns the contents as a new process would see them."""

    def __init__(self, *, retain: int = 1) -> None:
        self._retain = retain
        self._files: dict[str, bytes] = {}
        self._unused: set[str] = set()
        self._meta: SnapshotMeta | None = None
        self._incoming = b""

    def export(self, id: str, dump: Dump, poll: Callable[[], None]) -> tuple[int, str]:
        if id in self._files:
            raise StorageError(f"snapshot {id} already exists")
        blocks: list[bytes] = []
        for block in encode(dump.rows):
            poll()
            blocks.append(block)
        self._files[id] = data = b"".join(blocks)
        return len(data), sha256(data).hexdigest()

    def read(self, id: str, offset: int, max_bytes: int) -> bytes | None:
        data = self._files.get(id)
        return None if data is None else data[offset : offset + max_bytes]

    def drop(self, id: str) -> None:
        self._unused.add(id)
        for old in sorted(self._unused)[: max(0, len(self._unused) - self._retain)]:
            self._files.pop(old, None)
            self._unused.discard(old)

    def staged(self) -> StagedSnapshot | None:
        return None if self._meta is None else StagedSnapshot(self._meta, len(self._incoming))

    def write(self, meta: SnapshotMeta, offset: int, data: bytes) -> int:
        if self._meta is None or self._meta.id != meta.id or offset == 0:
            self._meta, self._incoming = meta, b""
        if offset == len(self._incoming):
            self._incoming += data
        if len(self._incoming) == meta.size and sha256(self._incoming).hexdigest() != meta.checksum:
            self.discard()
            raise invalid_snapshot_error("file checksum mismatch")
        return len(self._incoming)

    def rows(self, id: str) -> Generator[list[Change]]:
        if self._meta is None or self._meta.id != id:
            raise invalid_snapshot_error("it is not staged")
        data, position = self._incoming, 0

        def read(count: int) -> bytes:
            nonlocal position
            position += count
            return data[position - count : position]

        yield from decode(read)

    def discard(self) -> None:
        self._meta, self._incoming = None, b""

    def restart(self) -> MemorySnapshots:
        restarted = MemorySnapshots(retain=self._retain)
        restarted._meta, restarted._incoming = self._meta, self._incoming
        restarted._files = dict(self._files)
        for id in self._files:
            restarted.drop(id)
        return restarted
