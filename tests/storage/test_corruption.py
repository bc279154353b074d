"""Every bit flip is either detected and located, or has no effect on readable data.

GRAFT_FLIPS sets the number of random flips tried in addition to the systematic ones.
"""

from __future__ import annotations

import os
import random
import shutil
import struct
import subprocess
from collections import Counter
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import lmdb.verify
import pytest

from graft.errors import StorageError, StoreCorrupt
from graft.interfaces import LogBounds, LogEntry, Switch, WriteBatch
from graft.storage.batches import SWEEP_STEP
from graft.storage.check import verify
from graft.storage.meta_pages import HEADER, read_newest
from graft.storage.reader import open_reader
from graft.storage.records import CHECKSUM_BYTES, HEAD_KEY
from graft.storage.segment_log import SEGMENT_HEADER_BYTES, Frame, read_frame, read_segment_header
from graft.storage.snapshots import SnapshotDirectory
from graft.storage.store import open_store
from graft.storage.walk import LEAF, Walk
from tests.storage import children

FLIPS = int(os.environ.get("GRAFT_FLIPS", "100"))
PAGE = 4096


def key(number: int) -> bytes:
    return number.to_bytes(8, "big")


@pytest.fixture(scope="module")
def sound(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Create a store with trees of depth 1 to 3, overflow and free pages, and a purged and truncated log."""
    path = tmp_path_factory.mktemp("sound") / ".graft"
    store = open_store(path, quota_bytes=1 << 28, map_bytes=1 << 29)
    for tick in range(1, 31):
        store.commit(
            WriteBatch(
                entries=[
                    LogEntry(i, tick, b"entry %d;" % i + b"e" * 150) for i in range(20 * tick - 19, 20 * tick + 1)
                ],
                changes=[("steps", key(i), b"step %d;" % i + b"s" * 100) for i in range(100 * tick, 100 * tick + 20)]
                + [("values", key(tick), b"v" * 300 * tick), ("runs", b"last", b"%d" % tick)],
                hard_state=b"%d" % tick,
                applied=20 * (tick - 1),
                purge_to=10 * (tick - 1),
            )
        )
    store.commit(WriteBatch(truncate_from=598, changes=[("values", key(n), None) for n in range(1, 30, 3)]))
    store.close()
    assert verify(path).damages == ()
    return path


@pytest.fixture(scope="module")
def sound_odd(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Create a store with a snapshot in the `.odd` tables, partly swept old rows, and later log entries."""
    path = tmp_path_factory.mktemp("odd") / ".graft"
    store = open_store(path, quota_bytes=1 << 28, map_bytes=1 << 29)
    old = [("steps", key(n), b"old step %d;" % n + b"o" * 100) for n in range(SWEEP_STEP + 300)]
    store.commit(WriteBatch(entries=[LogEntry(i, 1, b"e" * 50) for i in range(1, 31)], changes=old, applied=20))
    for tick in range(10):
        rows = [("steps", key(100 * tick + n), b"step %d;" % n + b"s" * 100) for n in range(40)]
        store.commit(WriteBatch(staging=[*rows, ("values", key(tick), b"v" * 500 * tick)]))
    store.commit(WriteBatch(hard_state=b"switched", switch=Switch(500, 7)))
    store.commit(WriteBatch(sweep=True))
    for tick in range(20):
        store.commit(
            WriteBatch(
                entries=[
                    LogEntry(i, 8, b"entry %d;" % i + b"e" * 150) for i in range(501 + 10 * tick, 511 + 10 * tick)
                ],
                changes=[("steps", key(50 * tick), b"new step %d;" % tick), ("runs", b"last", b"%d" % tick)],
                applied=500 + 10 * tick,
                purge_to=490 + 10 * tick,
            )
        )
    assert store.spare_rows() == 300
    store.close()
    assert verify(path).damages == ()
    return path


@pytest.fixture
def damaged(sound: Path, tmp_path: Path) -> Path:
    """Return a copy of `sound` for the test to corrupt."""
    shutil.copytree(sound, tmp_path / ".graft")
    return tmp_path / ".graft"


def flip(path: Path, needle: bytes, shift: int = 0, mask: int = 0x10) -> None:
    """Flip bits of the byte `shift` after the start of `needle`, which is in the key or value of one record."""
    data = path / "store" / "data.mdb"
    content = bytearray(data.read_bytes())
    [position] = [start + node.index(needle) for start, node in records(bytes(content)) if needle in node]
    content[position + shift] ^= mask
    data.write_bytes(content)


def flip_log(path: Path, needle: bytes, shift: int = 3) -> None:
    """Flip a bit in the log, `shift` bytes after the start of `needle`."""
    [log] = (path / "store").glob("*.log")
    content = bytearray(log.read_bytes())
    assert content.count(needle) == 1
    content[content.index(needle) + shift] ^= 0x10
    log.write_bytes(content)


def frames(path: Path) -> list[tuple[int, Frame]]:
    """Return each log frame with its offset."""
    [log] = (path / "store").glob("*.log")
    content = log.read_bytes()
    head = read_segment_header(content)
    assert head is not None
    decoded_frames, offset = [], SEGMENT_HEADER_BYTES
    while (frame := read_frame(content, offset, head[1])) is not None:
        decoded_frames.append((offset, frame))
        offset = frame.end
    return decoded_frames


def flip_byte(path: Path, offset: int) -> None:
    [log] = (path / "store").glob("*.log")
    content = bytearray(log.read_bytes())
    content[offset] ^= 0x10
    log.write_bytes(content)


def records(content: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield (offset, bytes) for every live record on a leaf page."""
    walk = Walk(lambda offset, size: content[offset : offset + size])
    assert walk.run() == ()
    for page in range(2, len(content) // PAGE):
        base = page * PAGE
        _number, _pad, flags, lower, _upper = HEADER.unpack_from(content, base)
        if not (page < walk._count and walk._live[page]) or flags != LEAF:
            continue
        for (pointer,) in struct.iter_unpack("=H", content[base + HEADER.size : base + lower]):
            low, high, node_flags, key_size = struct.unpack_from("=HHHH", content, base + pointer)
            if node_flags == 0:
                start = base + pointer + 8
                yield start, content[start : start + key_size + (low | high << 16)]


# Detection on read


@pytest.mark.parametrize("index", [291, 450, 597])
def test_corrupt_entry_is_reported_without_truncating_log(damaged: Path, index: int) -> None:
    """Entry 597 is the edge case: the last one in the log."""
    flip_log(damaged, b"entry %d;" % index)
    store = open_store(damaged)
    bounds = store.bounds()
    assert (bounds.first, bounds.last) == (291, 597)
    assert [e.index for e in store.entries(291, index - 1, 1 << 30)] == list(range(291, index))
    for first, last in ((index, index), (291, 597), (index, 9999)):
        with pytest.raises(StoreCorrupt, match=rf"the store is damaged: log entry {index}: it"):
            store.entries(first, last, 1 << 30)
    store.close()
    assert any(damage.where == f"log entry {index}" for damage in verify(damaged).damages)


def test_corrupt_record_is_reported(damaged: Path) -> None:
    flip(damaged, b"step 1505;")
    for way in (open_store, open_reader):
        store = way(damaged)
        with pytest.raises(StoreCorrupt, match=rf"record {key(1505).hex()} of table steps: its checksum is wrong"):
            store.get("steps", key(1505))
        with pytest.raises(StoreCorrupt, match=rf"record {key(1505).hex()} of table steps: its checksum is wrong"):
            store.scan("steps")
        assert store.get("steps", key(1504)) is not None
        store.close()
    [damage] = verify(damaged).damages
    assert str(damage) == f"record {key(1505).hex()} of table steps: its checksum is wrong"


def test_corrupt_snapshot_record_is_reported(sound_odd: Path, tmp_path: Path) -> None:
    shutil.copytree(sound_odd, tmp_path / ".graft")
    flip(tmp_path / ".graft", b"new step 7;")
    [damage] = verify(tmp_path / ".graft").damages
    assert str(damage) == f"record {key(350).hex()} of table steps.odd: its checksum is wrong"
    with closing(open_store(tmp_path / ".graft")) as store:
        with pytest.raises(StoreCorrupt, match=rf"record {key(350).hex()} of table steps: its checksum is wrong"):
            store.get("steps", key(350))
        assert store.get("steps", key(400)) == b"new step 8;"


def test_corruption_in_old_state_is_reported_and_swept(sound_odd: Path, tmp_path: Path) -> None:
    shutil.copytree(sound_odd, tmp_path / ".graft")
    flip(tmp_path / ".graft", b"old step 2200;")
    [damage] = verify(tmp_path / ".graft").damages
    assert str(damage) == f"record {key(2200).hex()} of table steps: its checksum is wrong"
    with closing(open_store(tmp_path / ".graft")) as store:
        assert store.get("steps", key(2200)) is None
        store.commit(WriteBatch(sweep=True))
    assert verify(tmp_path / ".graft").damages == ()


def test_a_damaged_key_does_not_make_a_record_disappear(damaged: Path) -> None:
    """A "not found" result must also be correct."""
    flip(damaged, b"step 1505;", shift=-CHECKSUM_BYTES - 1, mask=0x80)
    store = open_store(damaged)
    with pytest.raises(StoreCorrupt, match="of table steps"):
        store.get("steps", key(1505))
    assert store.get("steps", key(999_999)) is None
    store.close()


@pytest.mark.parametrize("behind", [0, 10, 72, 90])
def test_unreadable_vote_prevents_opening(damaged: Path, behind: int) -> None:
    newest = [(offset, frame) for offset, frame in frames(damaged) if frame.hard_state is not None][-1]
    flip_byte(damaged, newest[0] + behind)
    with pytest.raises(StoreCorrupt, match="the member's vote cannot be read"):
        open_store(damaged)
    assert verify(damaged).damages


def test_corrupt_frame_header_marks_entries_corrupt_not_missing(tmp_path: Path) -> None:
    """Applied entries are known to be correct, but the lost frame may have replaced later ones."""
    path = tmp_path / ".graft"
    with closing(open_store(path)) as store:
        store.commit(WriteBatch(entries=[LogEntry(i, 1, b"old") for i in range(1, 9)], hard_state=b"vote"))
        store.commit(WriteBatch(applied=4))
        store.commit(WriteBatch(truncate_from=7, entries=[LogEntry(7, 2, b"new"), LogEntry(8, 2, b"new")]))
        store.commit(WriteBatch(entries=[LogEntry(9, 2, b"last")]))
    flip_byte(path, frames(path)[1][0] + 20)
    with closing(open_store(path)) as store:
        assert store.bounds() == LogBounds(1, 9, 4)
        assert store.damaged(1, 99) == [5, 6, 7, 8]
        assert store.entries(9, 9) == [LogEntry(9, 2, b"last")]
        store.commit(WriteBatch(repaired=[LogEntry(i, 2, b"good") for i in range(5, 9)]))
    with closing(open_store(path)) as store:
        assert store.damaged(1, 99) == []
        assert len(store.entries(1, 99)) == 9


def test_log_ending_before_watermark_is_rejected(tmp_path: Path) -> None:
    path = tmp_path / ".graft"
    with closing(open_store(path)) as store:
        for n in range(1, 4):
            store.commit(WriteBatch(entries=[LogEntry(n, 1, b"entry")], hard_state=b"vote"))
        store.commit(WriteBatch(applied=1))
    flip_byte(path, frames(path)[-1][0] + 20)
    with pytest.raises(StoreCorrupt, match="the end of its log is missing after entry 2"):
        open_store(path)
    [damage] = verify(path).damages
    assert "the end of its log is missing" in damage.what


def test_frames_before_a_torn_one_were_synced(tmp_path: Path) -> None:
    """A corrupt frame just before a torn final frame must not be treated as torn too."""
    path = tmp_path / ".graft"
    with closing(open_store(path)) as store:
        for n in range(1, 4):
            store.commit(WriteBatch(entries=[LogEntry(n, 1, b"entry %d;" % n)], hard_state=b"vote"))
    flip_byte(path, frames(path)[1][0] + 20)
    flip_log(path, b"entry 3;")
    with pytest.raises(StoreCorrupt, match="the end of its log is missing after entry 1"):
        open_store(path)


@pytest.mark.parametrize("offset", range(0, SEGMENT_HEADER_BYTES, 5))
def test_newest_segment_with_corrupt_header_is_rejected_not_removed(tmp_path: Path, offset: int) -> None:
    path = tmp_path / ".graft"
    with closing(open_store(path)) as store:
        store.commit(WriteBatch(hard_state=b"vote"))
    flip_byte(path, offset)
    with pytest.raises(StoreCorrupt, match=r"\.log is not a segment of the log"):
        open_store(path)
    flip_byte(path, offset)
    with closing(open_store(path)) as store:
        assert store.hard_state() == b"vote"


def test_corrupt_head_record_prevents_opening(damaged: Path) -> None:
    flip(damaged, HEAD_KEY, shift=12)
    for way in (open_store, open_reader):
        with pytest.raises(StoreCorrupt, match="record 68656164 of table head: its checksum is wrong"):
            way(damaged)


@pytest.mark.parametrize("index", [291, 300, 350])
def test_a_damaged_entry_can_be_purged(damaged: Path, index: int) -> None:
    """The entry is already applied, so it is no longer needed."""
    flip_log(damaged, b"entry %d;" % index)
    assert verify(damaged).damages
    with closing(open_store(damaged)) as store:
        store.commit(WriteBatch(purge_to=350))
        assert (store.bounds().first, store.bounds().last) == (351, 597)
        assert store.bounds().purged_term == 18
        assert [entry.index for entry in store.entries(1, 9999, 1 << 30)] == list(range(351, 598))
    assert verify(damaged).damages == ()


@pytest.mark.parametrize("index", [590, 592, 597])
def test_corrupt_entry_can_be_truncated(damaged: Path, index: int) -> None:
    """A new leader's entries replace it and its neighbours."""
    flip_log(damaged, b"entry %d;" % index)
    with closing(open_store(damaged)) as store:
        store.commit(WriteBatch(truncate_from=590, entries=[LogEntry(590, 40, b"of another leader")]))
        assert [entry.index for entry in store.entries(580, 9999, 1 << 30)] == list(range(580, 591))
    assert verify(damaged).damages == ()


# An older root must not pass as the newest


@pytest.mark.parametrize("bit", range(0, 64, 7))
@pytest.mark.parametrize("slot", [0, 1])
def test_flipped_transaction_number_cannot_cause_rollback(damaged: Path, slot: int, bit: int) -> None:
    data = damaged / "store" / "data.mdb"
    content = bytearray(data.read_bytes())
    content[slot * PAGE + 16 + 24 + 96 + 8 + bit // 8] ^= 1 << bit % 8
    data.write_bytes(content)
    for way in (open_store, open_reader):
        with pytest.raises(StoreCorrupt, match=f"the store in {damaged} is damaged: "):
            way(damaged)
    assert verify(damaged).damages[0].where == "structure"


def test_stale_meta_page_in_both_slots_is_detected(damaged: Path) -> None:
    """After a partial restore, the transaction numbers are consistent but the head record is not."""
    data = damaged / "store" / "data.mdb"
    content = bytearray(data.read_bytes())
    newest = read_newest(lambda offset, size: bytes(content[offset : offset + size]))
    older, newer = ((newest.transaction + 1) & 1) * PAGE, (newest.transaction & 1) * PAGE
    content[newer + 16 + 24 : newer + 16 + 24 + 96 + 8] = content[older + 16 + 24 : older + 16 + 24 + 96 + 8]
    data.write_bytes(content)
    with pytest.raises(
        StoreCorrupt,
        match=f"the head is from transaction {newest.transaction - 1}, but the root is from {newest.transaction}",
    ):
        open_store(damaged)
    assert "structure: the head is from transaction" in " ".join(map(str, verify(damaged).damages))


@pytest.mark.parametrize("size", [0, 1, 100, 4096, 8192, 20_000])
def test_truncated_file_is_detected(damaged: Path, size: int) -> None:
    os.truncate(damaged / "store" / "data.mdb", size)
    with pytest.raises(StoreCorrupt):
        open_store(damaged).close()
    assert verify_damages(damaged)


def verify_damages(path: Path) -> bool:
    try:
        return bool(verify(path).damages)
    except StoreCorrupt:
        return True


# Arbitrary bit flips


def positions(path: Path) -> list[tuple[int, int]]:
    """Return (offset, mask) pairs that cover the meta pages, every page header, and random positions."""
    size = (path / "store" / "data.mdb").stat().st_size
    rng = random.Random(FLIPS)
    metas = [offset for base in (0, PAGE) for offset in range(base, base + 168, 3)]
    heads = [page + rng.randrange(24) for page in range(2 * PAGE, size, PAGE)]
    anywhere = [rng.randrange(2 * PAGE, size) for _ in range(FLIPS)]
    return [(offset, 1 << rng.randrange(8)) for offset in metas + heads + anywhere]


@pytest.mark.slow
@pytest.mark.parametrize("generation", ["even", pytest.param("odd", marks=pytest.mark.release)])
def test_a_flipped_bit_is_detected_or_changes_nothing(
    sound: Path, sound_odd: Path, tmp_path: Path, generation: str
) -> None:
    """Run with `-s` to compare detection counts with `lmdb.verify`, by read outcome."""
    damaged = tmp_path / ".graft"
    shutil.copytree(sound if generation == "even" else sound_odd, damaged)
    flips = positions(damaged)
    outcomes = read_with_flips(damaged, flips)
    data = damaged / "store" / "data.mdb"
    content = bytearray(data.read_bytes())
    counts: Counter[tuple[str, str]] = Counter()
    for (offset, mask), outcome in zip(flips, outcomes, strict=True):
        content[offset] ^= mask
        data.write_bytes(content)
        walk = Walk(lambda start, size: bytes(content[start : start + size])).run()
        theirs = lmdb_complains(data)
        content[offset] ^= mask
        assert walk or outcome == "same", (offset, mask, outcome)
        assert walk or not theirs, (offset, mask)
        assert outcome != "raised", (offset, mask)
        structure = any("checksum" not in damage.what for damage in walk)
        kind = "structure" if structure else "record" if walk else "nothing"
        counts[f"{kind}, {'both' if theirs else 'ours only' if walk else 'neither'}", outcome] += 1
    assert sum(count for (_kind, outcome), count in counts.items() if outcome == "refused") > 50, counts
    assert counts["nothing, neither", "same"] > 20, counts
    assert counts["structure, both", "refused"] > 20, counts
    print(generation, sorted(counts.items()))


def lmdb_complains(data: Path) -> bool:
    """Return whether py-lmdb's verifier reports a problem."""
    try:
        return bool(lmdb.verify.verify(str(data), subdir=False))
    except lmdb.verify.VerifyError:
        return True


def read_with_flips(path: Path, flips: list[tuple[int, int]]) -> list[str]:
    child = children.start("flip_and_read", path, stdin=subprocess.PIPE)
    output, _ = child.communicate("".join(f"{offset} {mask}\n" for offset, mask in flips))
    lines = [line.split() for line in output.splitlines()]
    assert [int(line[0]) for line in lines] == [offset for offset, _mask in flips]
    return [line[1] for line in lines]


@pytest.mark.parametrize("content", [b"", bytes(4), bytes(40), b"\xff" * 9])
def test_staged_snapshot_with_unreadable_metadata_is_discarded(tmp_path: Path, content: bytes) -> None:
    (tmp_path / "arriving").write_bytes(b"x")
    (tmp_path / "arriving.meta").write_bytes(content)
    assert SnapshotDirectory(tmp_path).staged() is None


def test_directory_in_place_of_file_is_reported(tmp_path: Path) -> None:
    (tmp_path / "format").mkdir()
    with pytest.raises(StorageError, match=f"cannot use {tmp_path / 'format'}: Is a directory"):
        open_store(tmp_path)
