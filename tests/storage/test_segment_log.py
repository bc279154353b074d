"""The segment log: rotation, purging, disk failures during writes, and bit flips."""

from __future__ import annotations

import errno
import os
import random
import shutil
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path

import pytest

from graft.errors import StorageError, StoreCorrupt, StoreFull, SyncFailed
from graft.interfaces import LogBounds, LogEntry, WriteBatch
from graft.storage import segment_log
from graft.storage.directory import open_layout
from graft.storage.files import DiskFile
from graft.storage.reader import open_reader, read_log
from graft.storage.segment_log import SEGMENT_HEADER_BYTES, SegmentLog, Watermark
from graft.storage.store import DiskStore, open_store
from tests.storage.simulated_disk import SimulatedFiles
from tests.storage.test_corruption import frames

DATA = b"d" * 300


def entry(index: int, term: int = 1) -> LogEntry:
    return LogEntry(index, term, b"%d:" % index + DATA)


@pytest.fixture(autouse=True)
def short_segments(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(segment_log, "SEGMENT_BYTES", 1000)
    monkeypatch.setattr(segment_log, "MIN_ROTATE_BYTES", 500)


@pytest.fixture
def store(tmp_path: Path) -> Iterator[DiskStore]:
    with closing(open_store(tmp_path / ".graft")) as store:
        yield store


def segments(path: Path) -> list[str]:
    return sorted(file.name for file in (path / ".graft" / "store").glob("*.log"))


def test_segments_rotate_and_purged_ones_are_removed(store: DiskStore, tmp_path: Path) -> None:
    store.commit(WriteBatch(hard_state=b"vote"))
    for n in range(1, 21):
        store.commit(WriteBatch(entries=[entry(n)]))
    before = segments(tmp_path)
    assert len(before) > 4
    store.commit(WriteBatch(applied=12))
    store.commit(WriteBatch(purge_to=12))
    assert 1 < len(segments(tmp_path)) < len(before)
    store.close()
    with closing(open_store(tmp_path / ".graft")) as again:
        assert again.bounds() == LogBounds(13, 20, 12, 1)
        assert again.hard_state() == b"vote"  # its original segment was removed
        assert again.entries(1, 99, 1 << 30) == [entry(n) for n in range(13, 21)]
        again.commit(WriteBatch(applied=20))
        again.commit(WriteBatch(purge_to=20))
        assert len(segments(tmp_path)) == 1


def test_the_size_of_the_log_follows_the_retained_entries(store: DiskStore, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(segment_log, "SEGMENT_BYTES", 1 << 20)
    for last in range(10, 201, 10):
        store.commit(WriteBatch(entries=[entry(index) for index in range(last - 9, last + 1)]))
        store.commit(WriteBatch(applied=last))
        store.commit(WriteBatch(purge_to=last - 5))
        assert store._log.used_bytes < 40 * len(DATA)
    assert store.entries(1, 200) == [entry(index) for index in range(196, 201)]


def test_a_vote_outlives_a_power_cut_at_the_beginning_of_a_segment(store: DiskStore, tmp_path: Path) -> None:
    """Regression: a segment's first frame must repeat the hard state, but the replacement for a torn one did not."""
    path = tmp_path / ".graft"
    store.commit(WriteBatch(hard_state=b"vote"))
    for n in range(1, 5):
        store.commit(WriteBatch(entries=[entry(n)]))
    before = store.bounds().last
    assert len(segments(tmp_path)) == 2
    store.close()
    os.truncate(path / "store" / segments(tmp_path)[-1], SEGMENT_HEADER_BYTES + 100)
    with closing(open_store(path)) as again:
        assert again.bounds().last < before
        again.commit(WriteBatch(entries=[entry(again.bounds().last + 1)]))
        last = again.bounds().last
        again.commit(WriteBatch(applied=last))
        again.commit(WriteBatch(purge_to=last))
        assert len(segments(tmp_path)) == 1
    with closing(open_store(path)) as again:
        assert again.hard_state() == b"vote"


def test_truncation_across_segments_survives_reopen(store: DiskStore, tmp_path: Path) -> None:
    """After the first segment is removed, the next one starts in the middle of the replaced entries."""
    for n in range(1, 9):
        store.commit(WriteBatch(entries=[entry(n)]))
    store.commit(WriteBatch(truncate_from=2))
    for n in range(2, 8):
        store.commit(WriteBatch(entries=[entry(n, term=2)]))
    store.commit(WriteBatch(applied=4))
    store.commit(WriteBatch(purge_to=4))
    store.close()
    with closing(open_store(tmp_path / ".graft")) as again:
        assert again.entries(1, 99, 1 << 30) == [entry(n, term=2) for n in range(5, 8)]


def test_replaced_entry_does_not_pin_its_segment(store: DiskStore, tmp_path: Path) -> None:
    store.commit(WriteBatch(entries=[entry(n) for n in range(1, 9)]))
    store.commit(WriteBatch(truncate_from=2, entries=[entry(2, term=2)]))
    store.commit(WriteBatch(applied=2))
    for n in range(3, 13):
        store.commit(WriteBatch(entries=[entry(n, term=2)]))
    store.commit(WriteBatch(applied=12))
    store.commit(WriteBatch(purge_to=12))
    assert len(segments(tmp_path)) == 1


def fail(monkeypatch: pytest.MonkeyPatch, name: str, code: int) -> None:
    """Make the `DiskFile` method `name` fail with errno `code`."""

    def call(*arguments: object) -> None:
        raise OSError(code, "it fails")

    monkeypatch.setattr(DiskFile, name, call)


def test_write_rejected_by_full_disk_leaves_no_trace(
    store: DiskStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store.commit(WriteBatch(entries=[entry(1)]))
    for _ in range(2):  # in a segment, and at the beginning of one
        last = store.bounds().last
        with monkeypatch.context() as patch:
            fail(patch, "write_at", errno.ENOSPC)
            with pytest.raises(StoreFull, match="no space left"):
                store.commit(WriteBatch(entries=[entry(last + 1)]))
        assert store.bounds().last == last
        store.commit(WriteBatch(entries=[entry(n) for n in range(last + 1, last + 4)]))
    store.close()
    with closing(open_store(tmp_path / ".graft")) as again:
        assert again.entries(1, 99, 1 << 30) == [entry(n) for n in range(1, 8)]


def test_full_disk_accepts_votes_and_purges() -> None:
    disk = SimulatedFiles(random.Random(1))
    log = SegmentLog(disk, Path("simulated"), Watermark())

    def append() -> None:
        last = log.last + 1
        log.write(WriteBatch(entries=[entry(last)]), LogBounds(1, last, 0), 0, lambda: None)

    for _ in range(10):
        append()
    disk.room = 5000
    with suppress(OSError):
        while True:
            append()
    last = log.last
    assert last > 20
    for n in range(50):
        log.write(WriteBatch(hard_state=b"vote %d" % n), LogBounds(1, last, 0), 0, lambda: None)
    log.write(WriteBatch(purge_to=last), LogBounds(last + 1, last, last, 1), 0, lambda: None)
    assert disk.room > 50_000


def test_failed_sync_stops_store_permanently(store: DiskStore, monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as patch:
        fail(patch, "sync", errno.EIO)
        with pytest.raises(SyncFailed, match="it fails"):
            store.commit(WriteBatch(entries=[entry(1)]))
    with pytest.raises(SyncFailed):
        store.commit(WriteBatch(hard_state=b"never"))
    assert store.bounds().last == 0


def test_a_bad_sector_damages_the_entries_on_it(
    store: DiskStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Other entries remain readable, and reopening reports the error."""
    store.commit(WriteBatch(entries=[entry(n) for n in range(1, 6)]))
    [(_, frame)] = frames(tmp_path / ".graft")
    bad, read = frame.rows[2].offset + 100, DiskFile.read_at

    def read_at(file: DiskFile, offset: int, size: int) -> bytes:
        if offset <= bad < offset + size:
            raise OSError(errno.EIO, "Input/output error")
        return read(file, offset, size)

    monkeypatch.setattr(DiskFile, "read_at", read_at)
    assert store.damaged(1, 5) == [3]
    assert store.entries(1, 2) == [entry(1), entry(2)]
    with pytest.raises(StoreCorrupt, match="log entry 3: read failed: Input/output error"):
        store.entries(1, 5)
    store.close()
    with pytest.raises(StoreCorrupt, match=r"\.log cannot be read: Input/output error"):
        open_store(tmp_path / ".graft")


def test_concurrently_written_frame_is_not_corruption(
    store: DiskStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A read can see early pages from before a write and later pages from after it."""
    path = tmp_path / ".graft"
    store.commit(WriteBatch(hard_state=b"vote"))
    store.commit(WriteBatch(hard_state=b"later"))
    store.commit(WriteBatch(entries=[entry(1)]))
    (_, _), (start, frame), (_, _) = frames(path)
    read, looks = DiskFile.read, list[bytes]()

    def read_early(file: DiskFile) -> bytes:
        data = read(file)
        if not looks:
            data = data[:start] + bytes(frame.end - start) + data[frame.end :]
        looks.append(data)
        return data

    monkeypatch.setattr(DiskFile, "read", read_early)
    with closing(read_log(open_layout(path), Watermark())) as log:
        assert log.hard_state == b"later"
        assert log.entries(1, 1, 0) == [entry(1)]
    assert len(looks) == 2


def test_a_flipped_bit_is_noticed_or_changes_nothing(tmp_path: Path) -> None:
    """The state's watermark covers the last frame, so this holds for the whole log."""
    path = tmp_path / ".graft"
    with closing(open_store(path)) as store:
        store.commit(WriteBatch(hard_state=b"vote", entries=[entry(1)]))
        store.commit(WriteBatch(entries=[entry(2)]))
        store.commit(WriteBatch(truncate_from=2, entries=[entry(2, term=2), entry(3, term=2)]))
        store.commit(WriteBatch(applied=1))
    expected = [entry(1), entry(2, term=2), entry(3, term=2)]
    [log] = (path / "store").glob("*.log")
    content, end = log.read_bytes(), frames(path)[-1][1].end
    dice = random.Random(1)
    refused = damaged = 0
    for offset in [*range(0, end, 7), *(dice.randrange(end, len(content)) for _ in range(20))]:
        log.write_bytes(content[:offset] + bytes([content[offset] ^ 1 << dice.randrange(8)]) + content[offset + 1 :])
        try:
            store = open_store(path)
        except StoreCorrupt:
            refused += 1
            continue
        with closing(store):
            bad = store.damaged(1, 3)
            damaged += bool(bad)
            assert store.hard_state() == b"vote"
            assert (store.bounds().first, store.bounds().last) == (1, 3)
            assert [each for n in (1, 2, 3) if n not in bad for each in store.entries(n, n)] == [
                each for each in expected if each.index not in bad
            ]
    assert refused > 10
    assert damaged > 50


@pytest.mark.parametrize("target", range(6))
@pytest.mark.parametrize("source", [None, *range(6)])
def test_a_lost_or_misdirected_write_is_noticed(tmp_path: Path, source: int | None, target: int) -> None:
    """A synced frame reads as zeros, or is overwritten by another valid frame."""
    path = tmp_path / ".graft"
    expected = [LogEntry(n, 1, b"%d" % n * 20) for n in range(1, 7)]
    with closing(open_store(path)) as store:
        store.commit(WriteBatch(hard_state=b"vote"))
        for each in expected:
            store.commit(WriteBatch(entries=[each]))
        store.commit(WriteBatch(applied=1))
    [log] = (path / "store").glob("*.log")
    content, places = bytearray(log.read_bytes()), [slice(start, frame.end) for start, frame in frames(path)[1:]]
    size = len(content[places[target]])
    content[places[target]] = bytes(size) if source is None else content[places[source]]
    log.write_bytes(content)
    if source != target == len(places) - 1:
        with pytest.raises(StoreCorrupt, match="the end of its log is missing"):
            open_store(path)
        return
    with closing(open_store(path)) as store:
        assert (store.hard_state(), store.bounds().first, store.bounds().last) == (b"vote", 1, 6)
        bad = store.damaged(1, 6)
        assert (target + 1 in bad) == (source != target)
        assert all(store.entries(each.index, each.index) == [each] for each in expected if each.index not in bad)


def test_stale_trailing_frame_does_not_roll_back_log(store: DiskStore, tmp_path: Path) -> None:
    """Regression: it was treated as the next frame, silently discarding the newer vote and entry."""
    path = tmp_path / ".graft"
    store.commit(WriteBatch(hard_state=b"vote"))
    store.commit(WriteBatch(hard_state=b"later", entries=[entry(1)]))
    store.close()
    [log], ((start, old), (_, newest)) = (path / "store").glob("*.log"), frames(path)
    content = log.read_bytes()
    log.write_bytes(content[: newest.end] + content[start : old.end])
    with closing(open_store(path)) as again:
        assert (again.hard_state(), again.entries(1, 1)) == (b"later", [entry(1)])


def test_reader_reports_removed_directory(store: DiskStore, tmp_path: Path) -> None:
    store.commit(WriteBatch(hard_state=b"vote", entries=[entry(1)]))
    store.close()
    with closing(open_reader(tmp_path / ".graft")) as reader:
        assert reader.bounds().last == 1
        shutil.rmtree(tmp_path / ".graft")
        with pytest.raises(StorageError, match="cannot use"):
            reader.bounds()


def test_unreadable_log_leaks_no_file_descriptors(store: DiskStore, tmp_path: Path) -> None:
    for n in range(1, 21):
        store.commit(WriteBatch(entries=[entry(n)]))
    store.close()
    with closing(open_reader(tmp_path / ".graft")) as reader:
        os.truncate(tmp_path / ".graft" / "store" / segments(tmp_path)[2], 0)
        before = os.listdir("/dev/fd")
        with pytest.raises(StoreCorrupt, match="not a segment"):
            reader.bounds()
        assert os.listdir("/dev/fd") == before


def test_good_entries_are_checked_with_few_reads(store: DiskStore, monkeypatch: pytest.MonkeyPatch) -> None:
    """Each read contends with the Trio thread for the GIL."""
    store.commit(WriteBatch(entries=[LogEntry(n, 1, b"x" * 100) for n in range(1, 2001)]))
    reads, read = list[int](), DiskFile.read_at

    def read_at(file: DiskFile, offset: int, size: int) -> bytes:
        reads.append(size)
        return read(file, offset, size)

    monkeypatch.setattr(DiskFile, "read_at", read_at)
    assert store.damaged(1, 5000) == []
    assert len(reads) < 10
    assert sum(reads) >= 2000 * 100
