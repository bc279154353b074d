"""The snapshot store contract, run against a directory and memory."""

from __future__ import annotations

import os
import resource
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from graft import raft
from graft.errors import StoreCorrupt, StoreFull
from graft.interfaces import Dump, Snapshots
from graft.storage.memory_snapshots import MemorySnapshots
from graft.storage.snapshot_format import BLOCK_BYTES, decode, encode
from graft.storage.snapshots import SnapshotDirectory

ROWS = [("runs", b"%05d" % n, b"v" * (n % 700)) for n in range(2000)] + [("meta", b"engine", b"x" * 3 * BLOCK_BYTES)]


class DirectoryStand:
    def __init__(self, directory: Path) -> None:
        self._path = directory / "snapshots"
        self.snapshots: Snapshots = SnapshotDirectory(self._path)

    def restart(self) -> Snapshots:
        self.snapshots = SnapshotDirectory(self._path)
        return self.snapshots


class MemoryStand:
    def __init__(self, directory: Path) -> None:
        self._memory = MemorySnapshots()
        self.snapshots: Snapshots = self._memory

    def restart(self) -> Snapshots:
        self.snapshots = self._memory = self._memory.restart()
        return self.snapshots


@pytest.fixture(params=[DirectoryStand, MemoryStand])
def storage(request: pytest.FixtureRequest, tmp_path: Path) -> Any:
    return request.param(tmp_path)


def nothing() -> None:
    pass


def export(snapshots: Snapshots, id: str, rows: list[Any] = ROWS) -> tuple[raft.SnapshotMeta, bytes]:
    size, checksum = snapshots.export(id, Dump(7, iter(rows)), nothing)
    data = snapshots.read(id, 0, 1 << 30)
    assert data is not None
    assert len(data) == size
    return raft.SnapshotMeta(id, 7, 1, raft.Configuration(), 0, size, checksum), data


def chunks(data: bytes, size: int = 100_000) -> Iterator[tuple[int, bytes]]:
    for offset in range(0, len(data), size):
        yield offset, data[offset : offset + size]


def test_chunked_transfer_survives_restarts(storage: Any) -> None:
    meta, data = export(storage.snapshots, "one")
    assert storage.snapshots.staged() is None
    for offset, chunk in chunks(data):
        assert storage.snapshots.read("one", offset, len(chunk)) == chunk
        assert storage.snapshots.write(meta, offset, chunk) == offset + len(chunk)
        assert storage.restart().staged() == raft.StagedSnapshot(meta, offset + len(chunk))
    blocks = list(storage.snapshots.rows("one"))
    assert [row for block in blocks for row in block] == ROWS
    assert len(blocks) > 5
    storage.snapshots.discard()
    assert storage.restart().staged() is None


def test_out_of_order_chunk_is_ignored_and_offset_0_restarts(storage: Any) -> None:
    meta, data = export(storage.snapshots, "one")
    assert storage.snapshots.write(meta, 0, data[:1000]) == 1000
    assert storage.snapshots.write(meta, 5000, data[5000:6000]) == 1000
    assert storage.snapshots.write(meta, 0, data[:10]) == 10
    other, there = export(storage.snapshots, "two", ROWS[:50])
    assert storage.snapshots.write(other, 0, there[:20]) == 20
    assert storage.snapshots.staged() == raft.StagedSnapshot(other, 20)


def test_corruption_is_detected_on_completion(storage: Any) -> None:
    meta, data = export(storage.snapshots, "one")
    bad = data[:5000] + bytes([data[5000] ^ 1]) + data[5001:]
    storage.snapshots.write(meta, 0, bad[:6000])
    with pytest.raises(StoreCorrupt, match="checksum"):
        storage.snapshots.write(meta, 6000, bad[6000:])
    assert storage.snapshots.staged() is None
    assert storage.snapshots.write(meta, 0, data) == meta.size


@pytest.mark.parametrize("damaged_at", [0, 70_000, 500_000, -1])
def test_an_export_that_was_damaged_on_the_disk_is_not_sent(tmp_path: Path, damaged_at: int) -> None:
    stand = DirectoryStand(tmp_path)
    meta, data = export(stand.snapshots, "one")
    damaged_at %= len(data)
    file = tmp_path / "snapshots" / "one.snapshot"
    file.write_bytes(data[:damaged_at] + bytes([data[damaged_at] ^ 1]) + data[damaged_at + 1 :])
    sent: list[bytes] = []
    with pytest.raises(StoreCorrupt, match="damaged on disk"):  # noqa: PT012
        for offset in range(0, meta.size, 10_000):
            sent.append(stand.snapshots.read("one", offset, 10_000) or b"")
    assert data.startswith(b"".join(sent))
    assert len(sent) <= damaged_at // 10_000
    assert stand.snapshots.read("one", 0, 10) is None


@pytest.mark.parametrize("size", [1, 999, 65_536, 100_000, 1 << 20])
def test_any_chunk_size_reads_correctly(storage: Any, size: int) -> None:
    meta, data = export(storage.snapshots, "one", ROWS[-300:] if size == 1 else ROWS)
    offsets = range(0, meta.size, size) if size > 1 else range(65_000, 66_000)
    for offset in offsets:
        assert storage.snapshots.read("one", offset, size) == data[offset : offset + size]
    assert not storage.snapshots.read("one", meta.size, 10)


def test_aborted_export_leaves_nothing_behind(storage: Any) -> None:
    calls = 0

    def poll() -> None:
        nonlocal calls
        calls += 1
        if calls == 3:
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        storage.snapshots.export("one", Dump(7, iter(ROWS)), poll)
    assert storage.snapshots.read("one", 0, 10) is None
    export(storage.snapshots, "one")


def test_chunk_is_rejected_when_the_disk_is_full(tmp_path: Path) -> None:
    """The kernel performs a short write without an error."""
    snapshots = SnapshotDirectory(tmp_path)
    meta, data = export(snapshots, "one")
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (100_000, limits[1]))
    try:
        with pytest.raises(StoreFull):
            snapshots.write(meta, 0, data[:200_000])
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    for offset, chunk in chunks(data):
        snapshots.write(meta, offset, chunk)
    assert [row for block in snapshots.rows("one") for row in block] == ROWS


def test_exports_respect_retention(storage: Any) -> None:
    for id in ("1", "2", "3"):
        export(storage.snapshots, id, ROWS[:3])
    assert all(storage.snapshots.read(id, 0, 1) for id in ("1", "2", "3"))
    storage.snapshots.drop("2")
    storage.snapshots.drop("1")
    assert [bool(storage.snapshots.read(id, 0, 1)) for id in ("1", "2", "3")] == [False, True, True]
    storage.restart()
    assert [bool(storage.snapshots.read(id, 0, 1)) for id in ("1", "2", "3")] == [False, False, True]


def test_every_bit_flip_and_truncation_is_detected() -> None:
    data = b"".join(encode(ROWS[:20]))

    def read_all(data: bytes) -> list[Any]:
        at = 0

        def read(count: int) -> bytes:
            nonlocal at
            at += count
            return data[at - count : at]

        return [row for block in decode(read) for row in block]

    assert read_all(data) == ROWS[:20]
    for position in range(len(data)):
        with pytest.raises(StoreCorrupt):
            read_all(data[:position] + bytes([data[position] ^ 0x10]) + data[position + 1 :])
        with pytest.raises(StoreCorrupt):
            read_all(data[:position])


def test_unverified_transfer_restarts(tmp_path: Path) -> None:
    """After a power failure in the last chunk, the file has its full length but an unsynced tail."""
    snapshots = SnapshotDirectory(tmp_path)
    meta, data = export(snapshots, "one")
    snapshots.write(meta, 0, data[:6000])
    os.truncate(tmp_path / "arriving", meta.size)
    snapshots = SnapshotDirectory(tmp_path)
    assert snapshots.staged() is None
    assert snapshots.write(meta, 0, data) == meta.size
