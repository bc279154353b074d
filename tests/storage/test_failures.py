"""Disks that are full, limited, read-only or broken: the right error, nothing lost, and the store opens again."""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from graft.errors import StoreFull, StoreReadOnly
from graft.interfaces import WriteBatch
from graft.storage.check import verify
from graft.storage.store import open_store
from tests.storage import children

STRACE = shutil.which("strace")


def check_survivor(path: Path, batches: int) -> None:
    """Check that the store is intact and that its counter equals `turns`."""
    report = verify(path)
    assert report.damages == ()
    store = open_store(path)
    assert store.get("runs", b"counter") == b"%d" % batches
    store.close()


# Full


def test_file_size_limit_raises_store_full(tmp_path: Path) -> None:
    """`ulimit -f`: the kernel's SIGXFSZ is ignored by Python, LMDB reports EIO, the probe finds the limit."""
    path = tmp_path / ".graft"
    code, lines = children.run("commit_until_refused", path, 1 << 20)
    assert code == 0
    error, _, batches, *_ = lines[0].split()
    assert error == "StoreFull"
    assert int(batches) > 10
    assert f"no space left for {path}" in lines[0]
    assert "no recorded data was lost" in lines[0]
    assert lines[1:] == ["intact True", "writable True"]
    check_survivor(path, int(batches))


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    disk = tmp_path / "disk"
    disk.mkdir()
    if os.geteuid() != 0 or subprocess.run(["mount", "-t", "tmpfs", "-o", "size=2m", "none", disk]).returncode:
        pytest.skip("cannot mount a small tmpfs here")
    yield disk
    subprocess.run(["umount", disk], check=True)


def test_full_disk_is_reported_and_recoverable(small_disk: Path) -> None:
    path = small_disk / ".graft"
    code, lines = children.run("commit_until_refused", path, 0)
    assert code == 0
    error, _, batches, *_ = lines[0].split()
    assert error == "StoreFull"
    assert lines[1:] == ["intact True", "writable True"]
    check_survivor(path, int(batches))


def test_store_creation_fails_on_full_disk(small_disk: Path) -> None:
    (small_disk / "filler").write_bytes(bytes((1 << 21) - 8192))
    with pytest.raises(StoreFull, match=r"no space left for .*\.graft"):
        open_store(small_disk / ".graft")
    (small_disk / "filler").unlink()
    open_store(small_disk / ".graft").close()


def test_read_only_disk_allows_only_reads(small_disk: Path) -> None:
    path = small_disk / ".graft"
    store = open_store(path)
    store.commit(WriteBatch(hard_state=b"x"))
    store.close()
    subprocess.run(["mount", "-o", "remount,ro", small_disk], check=True)
    with pytest.raises(StoreReadOnly) as caught:
        open_store(path)
    assert str(caught.value) == (
        f"cannot use {path}: Read-only file system\n"
        "  make it writable for this user, or choose another directory with --data"
    )
    with pytest.raises(StoreReadOnly):
        open_store(small_disk / "other")
    code, lines = children.run("read_all", path)  # reading needs no write access
    assert (code, lines[0].split()[-1]) == (0, "b'x'")


# Broken


@pytest.mark.skipif(STRACE is None, reason="needs strace to inject faults")
@pytest.mark.parametrize("call", ["fdatasync", "pwrite64"])
def test_a_broken_disk_stops_the_store(tmp_path: Path, call: str) -> None:
    """When all writes or syncs start failing, the store stops without losing acknowledged data."""
    path = tmp_path / ".graft"
    open_store(path).close()
    inject = (
        STRACE or "",
        "-f",
        "-qq",
        "-o",
        os.devnull,
        "-e",
        f"trace={call}",
        "-e",
        f"inject={call}:error=EIO:when=25+",
    )
    code, lines = children.run("commit_until_refused", path, 0, prefix=inject)
    assert (code, lines[1:]) == (0, ["intact True", "refuses SyncFailed"])
    error, _, batches, *_ = lines[0].split()
    assert error == "SyncFailed"
    assert f"writing to {path} failed: " in lines[0]
    store = open_store(path)
    assert int(batches) <= int(store.get("runs", b"counter") or b"0") <= int(batches) + 1
    store.close()
    assert verify(path).damages == ()
