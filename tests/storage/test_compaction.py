"""Reclaiming disk space, including concurrent readers and failures."""

from __future__ import annotations

import errno
import os
import subprocess
from contextlib import closing
from pathlib import Path

import pytest

from graft.errors import StoreCorrupt, StoreFull, StoreHeld
from graft.interfaces import WriteBatch
from graft.storage.check import verify
from graft.storage.compaction import compact
from graft.storage.lock import LOCK, last_alive, read_lock_owner
from graft.storage.meta_pages import read_newest
from graft.storage.store import open_store
from tests.storage import children

ROWS = 400


@pytest.fixture
def path(tmp_path: Path) -> Path:
    """Create a store and delete almost all of its rows."""
    path = tmp_path / ".graft"
    with closing(open_store(path)) as store:
        store.commit(children.numbered_batch(1))
        store.commit(WriteBatch(changes=[("steps", b"%d" % n, b"s" * 10_000) for n in range(ROWS)]))
        store.commit(WriteBatch(changes=[("steps", b"%d" % n, None) for n in range(ROWS - 1)]))
    return path


def last_transaction(path: Path) -> int:
    with open(path / "store" / "data.mdb", "rb") as file:
        return read_newest(lambda offset, size: os.pread(file.fileno(), size, offset)).transaction


@pytest.mark.parametrize("more", [0, 1])  # so that the last transaction is on either meta page
def test_compaction_reclaims_free_space(path: Path, more: int) -> None:
    with closing(open_store(path)) as store:
        store.commit(WriteBatch(changes=[("runs", b"more", b"%d" % n) for n in range(more)]))
    before, mode = last_transaction(path), (path / "store" / "data.mdb").stat().st_mode
    alive = last_alive(path / LOCK)
    done = compact(path)
    assert last_alive(path / LOCK) == alive, "it runs nothing"
    assert done.bytes_now * 10 < ROWS * 10_000 < done.bytes_before
    assert (last_transaction(path), (path / "store" / "data.mdb").stat().st_mode) == (before, mode)
    owner = read_lock_owner(path / LOCK)
    assert owner is not None
    assert owner.closed_at == before, "the next start trusts it"
    assert verify(path).damages == ()
    with closing(open_store(path)) as store:
        assert store.scan("steps") == [(b"%d" % (ROWS - 1), b"s" * 10_000)]
        assert len(store.entries(1, 3)) == 3
        store.commit(children.numbered_batch(2))
    assert verify(path).damages == ()
    assert sorted(os.listdir(path / "store")) == sorted(
        ["data.mdb", "lock.mdb", *(file_path.name for file_path in (path / "store").glob("*.log"))]
    )


def test_concurrent_reader_continues_and_does_not_affect_later_writer(path: Path) -> None:
    with children.start("read_on", path, stdin=subprocess.PIPE) as reader:
        assert reader.stdin is not None
        assert reader.stdout is not None
        assert reader.stdout.readline() == "b'1'\n"
        compact(path)
        with closing(open_store(path)) as store:
            for number in (2, 3):
                store.commit(children.numbered_batch(number))
        reader.stdin.write("again\n")
        reader.stdin.flush()
        assert reader.stdout.readline() == "b'1'\n", "it sees what was there when it began"
        assert verify(path).damages == ()
        reader.stdin.close()
    with closing(open_store(path)) as store:
        assert store.get("runs", b"counter") == b"3"


def test_locked_directory_is_rejected(path: Path) -> None:
    with closing(open_store(path)), pytest.raises(StoreHeld):
        compact(path)


def test_full_disk_leaves_store_unchanged(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def full(descriptor: int) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    data = (path / "store" / "data.mdb").read_bytes()
    with monkeypatch.context() as patch:
        patch.setattr("graft.storage.compaction.os.fsync", full)
        with pytest.raises(StoreFull):
            compact(path)
    assert (path / "store" / "data.mdb").read_bytes() == data
    assert not (path / "store" / "compact.new").exists()


def test_corrupt_record_aborts_compaction(path: Path) -> None:
    with closing(open_store(path)) as store:
        store.commit(WriteBatch(changes=[("steps", b"damaged", b"d" * 9_000)]))
    file = path / "store" / "data.mdb"
    data = file.read_bytes()
    at = data.index(b"d" * 9_000)
    file.write_bytes(data[:at] + b"D" + data[at + 1 :])
    with pytest.raises(StoreCorrupt, match="steps"):
        compact(path)
    assert file.stat().st_size == len(data)
