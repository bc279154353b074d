"""Disk faults in the simulated store. The common store contract is in tests/contracts."""

from __future__ import annotations

import pytest

from graft.errors import StorageError, StoreCorrupt, SyncFailed
from graft.interfaces import LogEntry, Switch, WriteBatch
from graft.raft import Configuration, Entry, EntryKind, HardState
from graft.raft.driver.hard_state import encode_hard_state, to_stored
from graft.sim.store import SimulatedStore
from tests.simulators.raft.disk import DiskImage
from tests.simulators.raft.registers import ANSWERS, REGISTERS, RegisterCommand, Registers


def entries(first: int, last: int, term: int) -> list[LogEntry]:
    return [LogEntry(index, term, b"%d" % term) for index in range(first, last + 1)]


def written(*batches: WriteBatch, kind: type[SimulatedStore] = SimulatedStore):
    store = kind()
    for batch in batches:
        store.commit(batch)
    return store


def test_eio_loses_only_the_current_batch() -> None:
    store = written(WriteBatch(entries=entries(1, 2, 1)))
    store.pending_fault = "eio"
    with pytest.raises(StorageError, match="eio"):
        store.commit(WriteBatch(entries=entries(3, 3, 1)))
    assert store.bounds().last == 2
    store.commit(WriteBatch(entries=entries(3, 3, 1)))
    assert store.bounds().last == 3


@pytest.mark.parametrize("lands", [False, True])
def test_batch_may_persist_despite_a_failed_sync(lands: bool) -> None:
    store = written(WriteBatch(entries=entries(1, 2, 1), hard_state=b"old"))
    store.pending_fault, store.failed_write_persists = "fsync", lands
    with pytest.raises(SyncFailed):
        store.commit(WriteBatch(entries=entries(3, 3, 1), hard_state=b"new", changes=[("runs", b"k", b"v")]))
    copied = store.copy()
    assert (copied.bounds().last, copied.hard_state(), copied.get("runs", b"k")) == (
        (3, b"new", b"v") if lands else (2, b"old", None)
    )


def test_misdirected_write_corrupts_one_slot_and_leaves_another_stale() -> None:
    store = written(
        WriteBatch(entries=entries(1, 4, 1)), WriteBatch(truncate_from=3, entries=entries(3, 4, 2)), kind=DiskImage
    )
    assert store.overwritten() == [3, 4]
    assert store.misdirect(3, onto=1)
    assert store.damaged(1, 4) == [1]
    assert store.entries(3, 3) == entries(3, 3, 1)
    assert not store.misdirect(2, onto=4)  # the slot was empty, so the entry is missing
    assert store.damaged(1, 4) == [1, 2, 4]
    with pytest.raises(StoreCorrupt):
        store.entries(2, 4)
    store.commit(WriteBatch(repaired=[*entries(1, 2, 1), *entries(3, 4, 2)]))
    assert store.entries(1, 4) == entries(1, 2, 1) + entries(3, 4, 2)


def test_copy_is_a_point_in_time_snapshot() -> None:
    store = written(WriteBatch(entries=entries(1, 2, 1), changes=[("runs", b"k", b"1")]))
    old = store.copy()
    store.commit(WriteBatch(entries=entries(3, 3, 1), changes=[("runs", b"k", b"2")], applied=2))
    assert (old.bounds().last, old.get("runs", b"k")) == (2, b"1")


def test_retry_after_a_failed_sync_falsely_succeeds() -> None:
    store = written(WriteBatch(entries=entries(1, 2, 1)))
    store.pending_fault, batch = "fsync", WriteBatch(entries=entries(3, 3, 1))
    with pytest.raises(SyncFailed):
        store.commit(batch)
    store.commit(batch)
    assert store.bounds().last == 2


def test_image_reflects_the_store() -> None:
    hard = HardState(3, "b", ((0, 0), (1, 2)), ((0, Configuration()),))
    image, registers = DiskImage(), Registers()
    command = RegisterCommand("c1.1", "write", "k", 5).encode()
    registers.apply(command)
    entry = to_stored(Entry(1, 2, EntryKind.COMMAND, command))
    image.commit(
        WriteBatch(entries=[entry], hard_state=encode_hard_state(hard, 7), changes=registers.changes, applied=1)
    )
    image.starts = 1
    copy = image.copy()
    assert (copy.hard, copy.first, copy.last, copy.applied, copy.starts) == (hard, 1, 1, 1, 1)
    image.commit(WriteBatch(purge_to=1))
    assert (image.first, image.last, copy.first) == (2, 1, 1)
    again = Registers()
    again.read_rows(image.scan(REGISTERS), image.scan(ANSWERS))
    assert (again.read("k"), again.applied_ids(), again.state_hash) == (5, {"c1.1"}, registers.state_hash)


def test_snapshot_replaces_the_log_and_keeps_the_start_count() -> None:
    image = DiskImage()
    image.commit(WriteBatch(entries=entries(1, 3, 1)))
    image.starts = 1
    image.rot(2)
    image.commit(WriteBatch(staging=[(REGISTERS, b"k", b"5")]))
    image.commit(WriteBatch(hard_state=encode_hard_state(HardState(2), 1), switch=Switch(9, 2)))
    assert (image.first, image.last, image.applied, image.hard.term) == (10, 9, 9, 2)
    assert (image.get(REGISTERS, b"k"), image.starts, image.corrupt) == (b"5", 1, set())
