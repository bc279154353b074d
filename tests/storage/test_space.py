"""Quota and disk space thresholds."""

from __future__ import annotations

import os
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace

import pytest

from graft.errors import StorageError
from graft.interfaces import LogEntry, Usage, WriteBatch
from graft.storage.space import DISK_THRESHOLDS, QUOTA_THRESHOLDS, Level, check_disk, describe, level_of
from graft.storage.store import open_store

MIB = 1 << 20


@pytest.mark.parametrize(
    ("used", "free", "level", "words"),
    [
        (0, None, Level.FREE, "0.0 MiB of its quota of 100.0 MiB are used"),
        (80 * MIB - 1, 1 << 40, Level.FREE, "80.0 MiB of its quota of 100.0 MiB are used"),
        (80 * MIB, 1 << 40, Level.WARNING, "80.0 MiB of its quota of 100.0 MiB are used"),
        (90 * MIB, 1 << 40, Level.REFUSING, "90.0 MiB of its quota of 100.0 MiB are used"),
        (100 * MIB, 1 << 40, Level.PAUSING, "100.0 MiB of its quota of 100.0 MiB are used"),
        (0, 64 * MIB, Level.WARNING, "its disk has 64.0 MiB left"),
        (85 * MIB, 16 * MIB, Level.REFUSING, "its disk has 16.0 MiB left"),
        (95 * MIB, 16 * MIB, Level.REFUSING, "95.0 MiB of its quota of 100.0 MiB are used"),
        (0, 0, Level.PAUSING, "its disk has 0.0 MiB left"),
    ],
)
def test_level_is_worse_of_quota_and_disk(used: int, free: int | None, level: Level, words: str) -> None:
    usage = Usage(used, 100 * MIB, free)
    assert level_of(usage) == level
    assert describe(usage) == words


def test_thresholds_are_ordered_by_severity() -> None:
    for table in (QUOTA_THRESHOLDS, DISK_THRESHOLDS):
        assert [level for level, _ in table] == [Level.PAUSING, Level.REFUSING, Level.WARNING]


@pytest.mark.parametrize(("mebibytes", "is_refused"), [(12, True), (16, True), (17, False)])
def test_undersized_file_system_is_rejected(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, mebibytes: int, is_refused: bool
) -> None:
    sizes = SimpleNamespace(f_blocks=mebibytes * 256, f_frsize=4096)
    monkeypatch.setattr(os, "statvfs", lambda _: sizes)
    refused = pytest.raises(StorageError, match=f"is only {mebibytes}.0 MiB") if is_refused else nullcontext()
    with refused:
        check_disk(tmp_path / "not" / "made")
    monkeypatch.undo()
    open_store(tmp_path / "d").close()
    monkeypatch.setattr(os, "statvfs", lambda _: sizes)
    check_disk(tmp_path / "d")  # an existing store is always accepted


def test_store_over_lowered_quota_allows_deletion(tmp_path: Path) -> None:
    store = open_store(tmp_path / "d", quota_bytes=16 * MIB)
    for n in range(100):
        store.commit(WriteBatch(changes=[("values", b"%d" % n, b"v" * 100_000)]))
    store.close()
    store = open_store(tmp_path / "d", quota_bytes=MIB)
    assert store.usage().used_bytes > 3 * MIB
    store.commit(WriteBatch(entries=[LogEntry(1, 1, b"a command that removes")], applied=1))
    store.commit(WriteBatch(changes=[("values", b"%d" % n, None) for n in range(100)]))
    assert store.usage().used_bytes < MIB
    store.close()
