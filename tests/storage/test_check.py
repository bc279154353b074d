"""Integrity checks: when they run, whether they block startup, and how they report corruption."""

from __future__ import annotations

import os
import subprocess
import sys
import time
from contextlib import closing
from pathlib import Path

import pytest

from graft.errors import StorageError, StoreCorrupt
from graft.interfaces import WriteBatch
from graft.storage.check import BackgroundCheck, verify
from graft.storage.failures import RECOVERY_HINT
from graft.storage.lock import read_lock_owner
from graft.storage.meta_pages import read_newest
from graft.storage.reader import open_reader
from graft.storage.store import open_store
from graft.storage.walk import Walk
from tests.storage import children
from tests.storage.test_corruption import flip
from tests.support.waiting import pause_sync


def unclean(path: Path) -> None:
    """Make the store at `path` look like the store of a killed process."""
    lock = path / "lock"
    lock.write_bytes(lock.read_bytes().replace(b'"closed_at":', b'"closed_at":9'))


@pytest.fixture
def path(tmp_path: Path) -> Path:
    store = open_store(tmp_path / ".graft", quota_bytes=1 << 28)
    store.commit(
        WriteBatch(hard_state=b"vote", changes=[("steps", bytes([i]), b"step %d;" % i) for i in range(1, 200)])
    )
    store.close()
    return tmp_path / ".graft"


def test_clean_shutdown_records_last_transaction(path: Path) -> None:
    owner = read_lock_owner(path / "lock")
    assert owner is not None
    assert owner.closed_at == 2  # creation, plus one batch
    flip(path, b"step 77;")
    open_store(path).close()  # not checked after a clean shutdown


def test_small_store_is_checked_inline_after_unclean_shutdown(path: Path) -> None:
    unclean(path)
    open_store(path).close()
    unclean(path)
    flip(path, b"step 77;")
    for _ in range(2):
        with pytest.raises(StoreCorrupt) as caught:
            open_store(path)
        assert str(caught.value) == (
            f"the store in {path} is damaged: record 4d of table steps: its checksum is wrong\n  {RECOVERY_HINT}"
        )


def test_large_store_is_checked_in_background(path: Path) -> None:
    unclean(path)
    store = open_store(path, inline_check_bytes=0)
    assert store.check is not None
    assert store.check.wait() is None
    assert store.check.report is not None
    assert store.check.report.damages == ()
    assert store.check.report.records == 200
    store.commit(WriteBatch(changes=[("runs", b"k", b"on")]))
    store.close()
    owner = read_lock_owner(path / "lock")
    assert owner is not None
    assert owner.closed_at == 3


def test_corruption_found_in_background_stops_store(path: Path) -> None:
    unclean(path)
    flip(path, b"step 77;")
    store = open_store(path, inline_check_bytes=0)
    deadline = time.monotonic() + 300
    with pytest.raises(StoreCorrupt, match="record 4d of table steps: its checksum is wrong"):  # noqa: PT012
        while time.monotonic() < deadline:
            store.commit(WriteBatch(hard_state=b"%f" % time.monotonic()))
            pause_sync(0.02)
    with pytest.raises(StoreCorrupt):
        store.commit(WriteBatch(hard_state=b"never"))
    store.close()
    with pytest.raises(StoreCorrupt):  # checked again
        open_store(path)


def test_interrupted_check_runs_again_on_next_open(path: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    slow = tmp_path / "slow"
    slow.write_text("#!/bin/sh\nexec sleep 600\n")
    slow.chmod(0o700)
    unclean(path)
    monkeypatch.setattr(sys, "executable", str(slow))
    store = open_store(path, inline_check_bytes=0)
    assert store.check is not None
    assert store.check._child is not None
    started = time.monotonic()
    store.close()
    assert time.monotonic() - started < 300
    owner = read_lock_owner(path / "lock")
    assert owner is not None
    assert owner.closed_at is None
    flip(path, b"step 77;")
    with pytest.raises(StoreCorrupt):
        open_store(path)


def test_check_process_failure_is_harmless(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "executable", "/bin/false")
    check = BackgroundCheck(path)
    assert check.wait() is None
    assert check.report is None
    assert check.poll() is None
    check.stop()


def test_meta_page_read_tolerates_concurrent_commits(tmp_path: Path) -> None:
    with closing(open_store(tmp_path / ".graft")) as store, (tmp_path / ".graft/store/data.mdb").open("rb") as file:
        written: list[int] = []

        def read(offset: int, size: int) -> bytes:
            data = os.pread(file.fileno(), size, offset)
            if not written:
                for n in range(4):
                    store.commit(WriteBatch(changes=[("runs", b"key", b"%d" % n)]))
                    written.append(n)
            return data

        newest = read_newest(read)
        assert newest == read_newest(read)
    assert written == [0, 1, 2, 3]


def test_verify_tolerates_concurrent_writer(tmp_path: Path) -> None:
    """The check pins its snapshot, so the writer cannot reuse the pages that it reads."""
    path = tmp_path / ".graft"
    child = children.start("commit_for_ever", path, "purge")
    try:
        assert child.stdout is not None
        child.stdout.readline()
        for _ in range(40):
            report = verify(path)
            assert report.damages == ()
            assert report.records > 0
    finally:
        child.kill()
        child.communicate()


def test_verify_command_line(path: Path, tmp_path: Path) -> None:
    def run(where: Path) -> tuple[int, bytes]:
        done = subprocess.run([sys.executable, "-m", "graft.storage", where], capture_output=True, check=False)
        return done.returncode, done.stdout

    code, output = run(path)
    assert code == 0
    assert b'"damages":[]' in output
    flip(path, b"step 77;")
    code, output = run(path)
    assert code == 3
    assert b'"where":"record 4d of table steps"' in output
    assert run(tmp_path / "none")[0] == 1


def test_verify_rejects_empty_directory(tmp_path: Path) -> None:
    with pytest.raises(StorageError, match="there is no Graft data"):
        verify(tmp_path)


@pytest.mark.release
def test_check_finds_everything_lmdb_verify_finds(path: Path) -> None:
    """Compare with the structural verifier in py-lmdb 3."""
    theirs = pytest.importorskip("lmdb.verify")
    data = path / "store" / "data.mdb"
    content = bytearray(data.read_bytes())
    assert theirs.verify(str(data), subdir=False) == []
    detected = 0
    for offset in range(8192, len(content), 37):
        content[offset] ^= 0x21
        data.write_bytes(content)
        ours = Walk(lambda start, size: bytes(content[start : start + size])).run()
        if theirs.verify(str(data), subdir=False):
            assert ours, offset
            detected += 1
        content[offset] ^= 0x21
    assert detected > 5


# Readers


def test_a_reader_follows_a_writer(tmp_path: Path) -> None:
    path = tmp_path / ".graft"
    child = children.start("commit_for_ever", path, "purge")
    try:
        assert child.stdout is not None
        child.stdout.readline()
        reader = open_reader(path)
        seen: list[int] = []
        deadline = time.monotonic() + 300
        while (not seen or seen[-1] < seen[0] + 20) and time.monotonic() < deadline:
            bounds = reader.bounds()
            entries = reader.entries(bounds.first, bounds.last, 1 << 30)
            indexes = [entry.index for entry in entries]
            if indexes:  # else the writer has purged all of them since
                assert indexes == list(range(indexes[0], indexes[-1] + 1))
                assert indexes[-1] >= bounds.last
            seen.append(int(reader.get("runs", b"counter") or b"0"))
            assert len(reader.scan("values", limit=5)) > 0
        assert seen == sorted(seen)
        assert seen[-1] >= seen[0] + 20
        assert reader.usage().used_bytes > 0
        reader.close()
    finally:
        child.kill()
        child.communicate()


def test_reader_uses_map_size_of_writer(tmp_path: Path) -> None:
    """LMDB refuses to read a file that has grown beyond the map."""
    path = tmp_path / ".graft"
    open_store(path, quota_bytes=1 << 28, map_bytes=5 << 30).close()
    with closing(open_reader(path)) as reader:
        assert reader._environment.info()["map_size"] == 5 << 30


def test_dead_reader_does_not_pin_pages(tmp_path: Path) -> None:
    path = tmp_path / ".graft"
    store = open_store(path)
    store.commit(WriteBatch(hard_state=b"0"))
    child = children.start("hold_a_read", path)
    assert child.stdout is not None
    child.stdout.readline()

    def grow(batches: int) -> int:
        before = (path / "store" / "data.mdb").stat().st_size
        for n in range(batches):
            store.commit(WriteBatch(changes=[("runs", b"k", b"%d" % n + b"v" * 40_000)]))
        return (path / "store" / "data.mdb").stat().st_size - before

    assert grow(100) > 3_000_000  # a live reader pins what it sees
    child.kill()
    child.communicate()
    store.forget_dead_readers()
    assert grow(100) == 0
    store.close()
